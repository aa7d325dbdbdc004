//! The maximum of a quota as a search sees it: like a site, it has room for more once occupants are gone.

use base::ids::GroupId;
use spec::primitives::resources::Resources;

use super::occupancy::Occupancy;

/// A maximum that leaves too little room for a demand.
#[derive(Clone)]
pub(super) struct Allowance {
    maximum: Resources,
    /// What the group holds or is promised, without the occupants that are gone. It may be more than the maximum.
    used: Resources,
    /// By occupant: what becomes free with it.
    held: Vec<Resources>,
}

impl Allowance {
    pub(super) fn of(
        occupancy: &Occupancy<'_>,
        group: &GroupId,
        maximum: Resources,
        used: Resources,
    ) -> Self {
        let is_member: Vec<bool> =
            occupancy.tenants.iter().map(|tenant| group.contains(&tenant.owner.path())).collect();
        let occupants = occupancy.occupants.iter();
        let held = occupants.map(|one| if is_member[one.tenant] { one.held } else { Resources::default() });
        Self { maximum, used, held: held.collect() }
    }

    pub(super) fn fits(&self, needed: &Resources) -> bool {
        needed.fits(&self.maximum.minus(&self.used))
    }

    /// Whether an occupant has something of which there is less left than `needed`.
    pub(super) fn is_helped_by(&self, occupant: usize, needed: &Resources) -> bool {
        let lacking = needed.minus(&self.maximum.minus(&self.used));
        lacking.zip(&self.held[occupant], u64::min) != Resources::default()
    }

    pub(super) fn count_gone(&mut self, occupant: usize, is_gone: bool) {
        let held = &self.held[occupant];
        self.used = if is_gone { self.used.minus(held) } else { self.used.plus(held) };
    }

    pub(super) fn count_placed(&mut self, needed: &Resources) {
        self.used = self.used.plus(needed);
    }
}
