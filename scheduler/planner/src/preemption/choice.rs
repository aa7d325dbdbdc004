//! Chooses agents for the tasks of a demand, and on each the occupants that have to be gone: one task after the other, where
//! it costs least. The [`Terms`] say who may go, and at what price. If a quota's maximum leaves no room for the task, occupants of
//! its group have to go as well, on any site.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::sync::Arc;

use spec::app::App;
use spec::primitives::resources::Resources;
use state::Agent;
use state::feasibility::{AppTaskCounts, Feasibility, Requirements};

use super::allowance::Allowance;
use super::occupancy::{Occupancy, SiteClaim};
use super::terms::{Harm, ShortList, Terms, VacancyPrice};

/// Tasks of a demand that have the same requirements.
pub(super) struct TaskBatch {
    pub(super) app: Arc<App>,
    pub(super) requirements: Requirements,
    pub(super) count: u32,
    /// The only site that can take them, because their volumes are there.
    pub(super) site: Option<usize>,
    /// The other tasks of the app, for constraints that count them.
    pub(super) counts: AppTaskCounts,
}

/// Where tasks go, and who has to be gone for that.
pub(super) struct RoomChoice {
    /// The batch and the site of each task.
    pub(super) places: Vec<(usize, usize)>,
    /// What the tasks take, by site.
    pub(super) claims: BTreeMap<usize, SiteClaim>,
    /// The occupants that have to be gone, in the order in which they were chosen.
    pub(super) gone: Vec<usize>,
}

/// Chooses places for as many tasks as possible. `None` if there is none, or if one is missing and the demand `needs_all`.
pub(super) fn choose(
    occupancy: &Occupancy<'_>,
    batches: &[TaskBatch],
    needs_all: bool,
    allowances: &[Allowance],
    terms: impl Terms,
) -> Option<RoomChoice> {
    let first = Chooser::new(occupancy, allowances, terms).place_all(batches, needs_all)?;
    if first.places.len() == 1 && allowances.is_empty() || first.gone.len() <= 1 {
        return Some(first);
    }
    // An occupant that was chosen late may leave room for earlier tasks as well. So those are tried first now, and the others
    // stay unless they are still needed.
    let terms = ShortList::of(occupancy, &first.gone);
    let second = Chooser::new(occupancy, allowances, terms).place_all(batches, needs_all);
    Some(second.filter(|second| second.places.len() == first.places.len()).unwrap_or(first))
}

/// The cheapest way to get one more task onto a site.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Vacancy {
    price: VacancyPrice,
    /// The size of what is free afterwards. The tightest fit leaves large gaps to large tasks.
    left: u64,
    site: usize,
    gone: Vec<usize>,
}

/// Occupants with their prices, the cheapest first. A price may have risen since.
type GroupOffers = BinaryHeap<Reverse<(VacancyPrice, usize)>>;

struct Chooser<'a, T> {
    occupancy: &'a Occupancy<'a>,
    terms: T,
    /// The outermost first.
    allowances: Vec<Allowance>,
    /// By occupant.
    is_gone: Vec<bool>,
    choice: RoomChoice,
}

impl<'a, T: Terms> Chooser<'a, T> {
    fn new(occupancy: &'a Occupancy<'a>, allowances: &[Allowance], terms: T) -> Self {
        let choice = RoomChoice { places: Vec::new(), claims: BTreeMap::new(), gone: Vec::new() };
        let is_gone = vec![false; occupancy.occupants.len()];
        Self { occupancy, terms, allowances: allowances.to_vec(), is_gone, choice }
    }

    fn place_all(mut self, batches: &[TaskBatch], needs_all: bool) -> Option<RoomChoice> {
        for (number, batch) in batches.iter().enumerate() {
            let mut counts = batch.counts.clone();
            if counts != AppTaskCounts::default() {
                let places = self.choice.places.iter();
                for (_, site) in places.filter(|(other, _)| Arc::ptr_eq(&batches[*other].app, &batch.app)) {
                    counts.add(&batch.app, &self.occupancy.sites[*site].agent.info);
                }
            }
            if !self.place_batch(number, batch, counts) && needs_all {
                return None;
            }
        }
        (!self.choice.places.is_empty()).then_some(self.choice)
    }

    /// Returns whether all tasks of the batch have a place.
    fn place_batch(&mut self, number: usize, batch: &TaskBatch, mut counts: AppTaskCounts) -> bool {
        let (occupancy, required) = (self.occupancy, &batch.requirements);
        let sites = batch.site.map_or(0..occupancy.sites.len(), |site| site..site + 1);
        let sites = sites.filter(|site| occupancy.sites[*site].admits(required, &counts));
        let mut vacancies: BinaryHeap<_> =
            sites.filter_map(|site| self.cheapest(site, required)).map(Reverse).collect();
        let (mut missing, mut postponed) = (batch.count, Vec::new());
        let needed = batch.app.resources_with_volumes();
        let mut offers = self.offers_in_groups(&needed, batch.count);
        while missing > 0 {
            let Some(Reverse(known)) = vacancies.pop() else { return false };
            let (site, agent) = (known.site, occupancy.sites[known.site].agent);
            match distribution(required, agent, &counts) {
                Feasibility::Yes => {}
                Feasibility::NotNow => {
                    postponed.push(Reverse(known));
                    continue;
                }
                Feasibility::Never => continue,
            }
            // Victims on other sites may have raised the price since.
            let Some(vacancy) = self.cheapest(site, required) else { continue };
            if vacancy.price > known.price {
                vacancies.push(Reverse(vacancy));
                continue;
            }
            let mut changed = vec![site];
            let Some(gone) = self.vacate(vacancy.gone, &needed, &mut offers) else { return false };
            self.allowances.iter_mut().for_each(|allowance| allowance.count_placed(&needed));
            for occupant in gone {
                self.choice.gone.push(occupant);
                changed.extend(occupancy.sites_of(occupant));
            }
            let claim = self.choice.claims.entry(site).or_insert_with(|| occupancy.sites[site].claim.clone());
            occupancy.sites[site].add_to_claim(claim, required, &self.is_gone);
            self.choice.places.push((number, site));
            self.terms.count_placed();
            counts.add(&batch.app, &agent.info);
            missing -= 1;
            // A gang leaves room on all its sites.
            changed.sort_unstable();
            changed.dedup();
            changed.retain(|site| occupancy.sites[*site].admits(required, &counts));
            vacancies
                .extend(changed.into_iter().filter_map(|site| self.cheapest(site, required)).map(Reverse));
            vacancies.extend(postponed.drain(..));
        }
        true
    }

    /// Returns for each allowance the occupants that could make room in it for `count` tasks.
    fn offers_in_groups(&self, needed: &Resources, count: u32) -> Vec<GroupOffers> {
        let all = needed.zip(needed, |each, _| each.saturating_mul(count.into()));
        let offers = |allowance: &Allowance| {
            let helpful = (0..self.is_gone.len()).filter(|occupant| allowance.is_helped_by(*occupant, &all));
            helpful.filter_map(|occupant| Some(Reverse((self.terms.price(occupant)?, occupant)))).collect()
        };
        self.allowances.iter().map(offers).collect()
    }

    /// Lets the occupants `on_site` go, and the cheapest others that have to for a task to be within all maxima. Returns them all;
    /// `None`, with nobody gone, if that is not possible.
    fn vacate(
        &mut self,
        on_site: Vec<usize>,
        needed: &Resources,
        offers: &mut [GroupOffers],
    ) -> Option<Vec<usize>> {
        on_site.iter().for_each(|occupant| self.set_gone(*occupant, true));
        let (first_offer, mut gone) = (on_site.len(), on_site);
        // What leaves an inner group leaves the outer ones too.
        for (number, offers) in offers.iter_mut().enumerate().rev() {
            while !self.allowances[number].fits(needed) {
                let Some(Reverse((known, occupant))) = offers.pop() else {
                    gone.iter().for_each(|occupant| self.set_gone(*occupant, false));
                    return None;
                };
                match self.terms.price(occupant).filter(|_| !self.is_gone[occupant]) {
                    Some(price) if price > known => offers.push(Reverse((price, occupant))),
                    Some(_) => {
                        self.set_gone(occupant, true);
                        gone.push(occupant);
                    }
                    None => {}
                }
            }
        }
        // The dearest are spared first.
        for position in (first_offer..gone.len()).rev() {
            let occupant = gone[position];
            self.set_gone(occupant, false);
            if !self.allowances.iter().all(|allowance| allowance.fits(needed)) {
                self.set_gone(occupant, true);
                continue;
            }
            gone.remove(position);
            let offer = self.terms.price(occupant).map(|price| Reverse((price, occupant)));
            offers.iter_mut().for_each(|offers| offers.extend(offer));
        }
        Some(gone)
    }

    fn set_gone(&mut self, occupant: usize, is_gone: bool) {
        self.is_gone[occupant] = is_gone;
        self.allowances.iter_mut().for_each(|allowance| allowance.count_gone(occupant, is_gone));
        self.terms.count_gone(occupant, is_gone);
    }

    fn fits(&self, site: usize, required: &Requirements) -> bool {
        self.occupancy.sites[site].fits(self.claim_on(site), required, &self.is_gone)
    }

    fn claim_on(&self, site: usize) -> &SiteClaim {
        self.choice.claims.get(&site).unwrap_or(&self.occupancy.sites[site].claim)
    }

    /// Returns the cheapest way that it finds to get one more task onto a site. No occupant in it could stay.
    fn cheapest(&mut self, site: usize, required: &Requirements) -> Option<Vacancy> {
        if self.fits(site, required) {
            return self.priced(site, required, Vec::new());
        }
        let on = &self.occupancy.sites[site];
        let available = on.available(self.claim_on(site), &self.is_gone);
        let shares =
            on.shares.iter().filter(|it| !self.is_gone[it.occupant] && it.helps(required, &available));
        let mut offers: Vec<_> =
            shares.filter_map(|it| Some((self.terms.price(it.occupant)?, it.occupant))).collect();
        offers.sort_unstable_by_key(|(price, occupant)| (price.turn(), *occupant));
        // An occupant can do more harm once another task of its app has gone, so each degree of harm has a round of its own.
        let (mut gone, mut fits) = (Vec::new(), false);
        'rounds: for harm in Harm::ALL {
            for &(_, occupant) in &offers {
                if !self.is_gone[occupant] && self.terms.price(occupant).is_some_and(|it| it.harm <= harm) {
                    self.set_gone(occupant, true);
                    gone.push(occupant);
                    fits = self.fits(site, required);
                    if fits {
                        break 'rounds;
                    }
                }
            }
        }
        // The last one was needed. Of the others, the dearest are spared first.
        for position in (0..gone.len().saturating_sub(1)).rev().filter(|_| fits) {
            self.set_gone(gone[position], false);
            match self.fits(site, required) {
                true => drop(gone.remove(position)),
                false => self.set_gone(gone[position], true),
            }
        }
        gone.iter().for_each(|occupant| self.set_gone(*occupant, false));
        let is_single = fits && gone.len() == 1;
        let several = if fits { self.priced(site, required, gone) } else { None };
        if is_single {
            return several;
        }
        // One large occupant may cost less than several small ones.
        offers.retain(|(price, _)| several.as_ref().is_none_or(|several| *price < several.price));
        offers.sort_unstable();
        offers.into_iter().find_map(|(_, occupant)| self.priced(site, required, vec![occupant])).or(several)
    }

    /// Returns what it costs if these occupants go; `None` if that is not enough.
    fn priced(&mut self, site: usize, required: &Requirements, gone: Vec<usize>) -> Option<Vacancy> {
        let mut price = Some(VacancyPrice::FREE);
        for &occupant in &gone {
            price = price.zip(self.terms.price(occupant)).map(|(sum, more)| sum.plus(more));
            self.set_gone(occupant, true);
        }
        let price = price.filter(|_| self.fits(site, required));
        let available = self.occupancy.sites[site].available(self.claim_on(site), &self.is_gone);
        gone.iter().for_each(|occupant| self.set_gone(*occupant, false));
        Some(Vacancy { price: price?, left: self.occupancy.size_of(&available.resources), site, gone })
    }
}

/// Returns whether the constraints that count tasks admit one more on an agent.
fn distribution(required: &Requirements, agent: &Agent, counts: &AppTaskCounts) -> Feasibility {
    let verdicts = required.of_agent.iter().filter_map(|requirement| {
        let counts = counts.at(requirement.counted()?.0);
        let count = requirement.value_on(&agent.info).map(|value| counts.of(&value));
        Some(requirement.feasibility(count, counts.histogram()))
    });
    verdicts.max().unwrap_or(Feasibility::Yes)
}
