//! Which occupants may leave for a demand, and in which order.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use base::ids::{GroupId, Owner};
use base::time::Timestamp;
use spec::primitives::resources::Resources;
use state::State;

use super::occupancy::{Occupancy, Occupant, Tenant};

/// What an eviction does besides ending tasks, from the least to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Harm {
    /// Nothing is evicted.
    None,
    /// The work starts again elsewhere, or later.
    Restart,
    /// A service falls below its `minimumHealthCapacity`.
    Health,
    /// The work cannot go on elsewhere, because its volumes are here.
    Volumes,
}

impl Harm {
    pub(super) const ALL: [Self; 4] = [Self::None, Self::Restart, Self::Health, Self::Volumes];
}

/// What it costs that some occupants leave. The fields are in the order of their weight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct VacancyPrice {
    pub(super) harm: Harm,
    /// The highest priority of the victims, or else the latest end.
    level: i64,
    size: u64,
    tasks: usize,
    /// Of equal victims the youngest loses least work. Of equal runs the oldest is likely to end first.
    age: i64,
}

impl VacancyPrice {
    pub(super) const FREE: Self =
        Self { harm: Harm::None, level: i64::MIN, size: 0, tasks: 0, age: i64::MIN };

    pub(super) fn plus(self, other: Self) -> Self {
        // What ends by itself adds nothing to the price of an eviction.
        if (self.harm == Harm::None) != (other.harm == Harm::None) {
            return self.max(other);
        }
        Self {
            harm: self.harm.max(other.harm),
            level: self.level.max(other.level),
            size: self.size.saturating_add(other.size),
            tasks: self.tasks + other.tasks,
            age: self.age.max(other.age),
        }
    }

    /// Returns the order in which the occupants of one site are tried. That of victims does not depend on their harm,
    /// which changes as others are chosen.
    pub(super) fn turn(self) -> Self {
        Self { harm: self.harm.min(Harm::Restart), ..self }
    }

    fn of_waiting(occupant: &Occupant) -> Self {
        Self {
            harm: Harm::None,
            level: occupant.ends_at.map_or(i64::MAX, signed),
            // Each task has to end, whatever its size.
            size: 0,
            tasks: occupant.tasks.len(),
            age: signed(occupant.placed_at),
        }
    }
}

fn signed(time: Timestamp) -> i64 {
    i64::try_from(time.millis()).unwrap_or(i64::MAX)
}

/// The rules of one search.
pub(super) trait Terms {
    /// Returns what it costs that an occupant leaves after those that are gone; `None` if it stays. A price never falls.
    fn price(&self, occupant: usize) -> Option<VacancyPrice>;

    /// Records that an occupant is gone, or is back.
    fn count_gone(&mut self, _occupant: usize, _is_gone: bool) {}

    /// Records that one more task of the demand has a place.
    fn count_placed(&mut self) {}
}

/// Whether the priority of work whose evictions are confined to `scope` counts against a tenant.
fn is_in_scope(tenant: &Tenant<'_>, scope: Option<&GroupId>) -> bool {
    scope.is_none_or(|group| group.contains(&tenant.owner.path()))
}

/// Nothing is evicted: tasks that are stopping leave, and so do other runs sooner or later.
pub(super) struct WaitingTerms<'a> {
    pub(super) occupancy: &'a Occupancy<'a>,
    pub(super) owner: &'a Owner,
    pub(super) priority: i32,
    /// See [`State::eviction_scope`].
    pub(super) scope: Option<&'a GroupId>,
}

impl Terms for WaitingTerms<'_> {
    fn price(&self, occupant: usize) -> Option<VacancyPrice> {
        let occupant = &self.occupancy.occupants[occupant];
        let tenant = &self.occupancy.tenants[occupant.tenant];
        let leaves = self.occupancy.gives_way(occupant, self.owner, self.priority)
            || matches!(tenant.owner, Owner::Run(_)) && tenant.owner != self.owner
            || tenant.priority < self.priority && is_in_scope(tenant, self.scope);
        leaves.then(|| VacancyPrice::of_waiting(occupant))
    }
}

/// Whether a group has a guarantee and holds no more than that. Only what the guarantee names is compared.
///
/// A group takes back only while it stays within its guarantee, and only from groups that are not within theirs. So it can
/// never lose in turn what it has taken.
pub(crate) fn is_within(share: &Resources, guarantee: &Resources) -> bool {
    *guarantee != Resources::default() && guaranteed_part(share, guarantee).fits(guarantee)
}

/// Returns the amounts of those resources that a guarantee names.
pub(super) fn guaranteed_part(amounts: &Resources, guarantee: &Resources) -> Resources {
    amounts.zip(guarantee, |amount, guaranteed| if guaranteed > 0 { amount } else { 0 })
}

/// Who evicts, and by what right.
#[derive(Clone, Copy)]
pub(super) struct Evictor<'a> {
    pub(super) owner: &'a Owner,
    pub(super) priority: i32,
    /// See [`State::eviction_scope`].
    pub(super) scope: Option<&'a GroupId>,
    /// The number of its share group, if that has occupants.
    pub(super) group: Option<usize>,
    /// Number of its tasks that its group's guarantee covers.
    pub(super) guaranteed: u32,
}

/// Work of lower priority is evicted, and work of the same priority in groups that have borrowed.
pub(super) struct EvictionTerms<'a> {
    occupancy: &'a Occupancy<'a>,
    evictor: Evictor<'a>,
    /// By tenant: its healthy tasks that stay.
    healthy: Vec<u32>,
    /// By tenant: the instances of its role with a range that are gone.
    elastic_gone: Vec<u32>,
    /// By group: what it holds with the occupants that stay, and its guarantee.
    shares: Vec<(Resources, Resources)>,
}

impl<'a> EvictionTerms<'a> {
    pub(super) fn new(state: &State, occupancy: &'a Occupancy<'a>, evictor: Evictor<'a>) -> Self {
        let mut shares = vec![Default::default(); occupancy.groups.len()];
        for (group, number) in &occupancy.groups {
            shares[*number] = (Resources::default(), state.guarantee_of(group));
        }
        let healthy = vec![0; occupancy.tenants.len()];
        let mut terms = Self { occupancy, evictor, elastic_gone: healthy.clone(), healthy, shares };
        (0..occupancy.occupants.len()).for_each(|occupant| terms.count_gone(occupant, false));
        terms
    }
}

impl Terms for EvictionTerms<'_> {
    fn price(&self, occupant: usize) -> Option<VacancyPrice> {
        let (occupancy, evictor) = (self.occupancy, self.evictor);
        let occupant = &occupancy.occupants[occupant];
        if occupant.is_stopping {
            let gives_way = occupancy.gives_way(occupant, evictor.owner, evictor.priority);
            return gives_way.then(|| VacancyPrice::of_waiting(occupant));
        }
        let tenant = &occupancy.tenants[occupant.tenant];
        let (share, guarantee) = &self.shares[tenant.group];
        let is_guaranteed = is_within(share, guarantee);
        let has_borrowed = evictor.guaranteed > 0 && evictor.group != Some(tenant.group) && !is_guaranteed;
        let is_outranked = tenant.priority < evictor.priority && is_in_scope(tenant, evictor.scope);
        if tenant.priority > evictor.priority || !is_outranked && !has_borrowed {
            return None;
        }
        if occupant.is_healthy && tenant.needed > 0 && self.healthy[occupant.tenant] <= tenant.needed {
            return None;
        }
        let harm = match tenant.healthy_min {
            _ if occupant.has_volumes => Harm::Volumes,
            Some(least) if occupant.is_healthy && self.healthy[occupant.tenant] <= least => Harm::Health,
            _ => Harm::Restart,
        };
        // Of equal priorities borrowers go first, or a guarantee would be taken back from them afterwards. Then runs do, as
        // services come first in the queue, and of these the ones that only shrink. Unhealthy tasks go before healthy ones.
        let is_service = tenant.healthy_min.is_some();
        let only_shrinks = occupant.is_elastic && self.elastic_gone[occupant.tenant] < tenant.surplus;
        let rank = i64::from(is_guaranteed) * 4
            + i64::from(is_service) * 2
            + i64::from(if is_service { occupant.is_healthy } else { !only_shrinks });
        Some(VacancyPrice {
            harm,
            level: i64::from(tenant.priority) * 8 + rank,
            size: occupancy.size_of(&occupant.share),
            tasks: occupant.tasks.len(),
            age: -signed(occupant.placed_at),
        })
    }

    fn count_gone(&mut self, occupant: usize, is_gone: bool) {
        let occupant = &self.occupancy.occupants[occupant];
        if occupant.is_stopping {
            return;
        }
        if occupant.is_elastic {
            let gone = &mut self.elastic_gone[occupant.tenant];
            *gone = if is_gone { *gone + 1 } else { gone.saturating_sub(1) };
        }
        let (share, _) = &mut self.shares[self.occupancy.tenants[occupant.tenant].group];
        let (healthy, count) = (&mut self.healthy[occupant.tenant], u32::from(occupant.is_healthy));
        (*share, *healthy) = match is_gone {
            true => (share.minus(&occupant.share), *healthy - count),
            false => (share.plus(&occupant.share), *healthy + count),
        };
    }

    fn count_placed(&mut self) {
        self.evictor.guaranteed = self.evictor.guaranteed.saturating_sub(1);
    }
}

/// Only the occupants that an earlier search has chosen leave: those that are stopping first, then the one chosen last.
pub(super) struct ShortList(BTreeMap<usize, VacancyPrice>);

impl ShortList {
    pub(super) fn of(occupancy: &Occupancy<'_>, chosen: &[usize]) -> Self {
        let mut turns: Vec<usize> = chosen.iter().rev().copied().collect();
        turns.sort_by_key(|occupant| Reverse(occupancy.occupants[*occupant].is_stopping));
        Self(turns.into_iter().zip((0..).map(|level| VacancyPrice { level, ..VacancyPrice::FREE })).collect())
    }
}

impl Terms for ShortList {
    fn price(&self, occupant: usize) -> Option<VacancyPrice> {
        self.0.get(&occupant).copied()
    }
}
