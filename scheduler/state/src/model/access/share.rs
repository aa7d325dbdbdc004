//! Limits that the clients of all groups share. One group never gets all of such a limit.

use std::fmt;

use base::ids::GroupId;

use crate::limits::{DEPLOYMENTS_MAX, PUSHED_IMAGES_MAX, SECRETS_MAX, TREES_MAX};

/// What the whole cluster may have a limited number of, and clients of every group may add.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SharedLimit {
    /// Running deployments that create apps.
    Deployments,
    /// Secrets.
    Secrets,
    /// Uploaded trees.
    Trees,
    /// Tags of pushed images.
    Images,
}

impl SharedLimit {
    pub(in crate::model) fn places(self) -> usize {
        match self {
            Self::Deployments => DEPLOYMENTS_MAX,
            Self::Secrets => SECRETS_MAX,
            Self::Trees => TREES_MAX,
            Self::Images => PUSHED_IMAGES_MAX,
        }
    }

    /// Checks that a group which has `own` of the `used` ones may add one: only while it has fewer than are free. If `n` groups
    /// add as many as they can, each gets about `1 / (n + 1)` of the limit, and the same share is left for other groups.
    pub(crate) fn check_share(self, group: &GroupId, own: usize, used: usize) -> Result<(), ShareRefusal> {
        let free = self.places().saturating_sub(used);
        if own < free { Ok(()) } else { Err(ShareRefusal { limit: self, group: group.clone(), own, free }) }
    }
}

/// A group cannot add more to what all groups share.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShareRefusal {
    /// What the group wanted to add to.
    pub limit: SharedLimit,
    group: GroupId,
    own: usize,
    free: usize,
}

impl fmt::Display for ShareRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { limit, group, own, free } = self;
        let max = limit.places();
        let (what, remedy) = match limit {
            SharedLimit::Deployments => (
                "running deployments that create apps",
                "wait for them, or cancel one with `clusterctl deployments cancel ID`",
            ),
            SharedLimit::Secrets => ("secrets", "remove some with `clusterctl secrets remove NAME`"),
            SharedLimit::Trees => ("uploads", "remove apps, jobs or pushed images that are no longer needed"),
            SharedLimit::Images => ("pushed images", "remove some with `clusterctl images remove IMAGE`"),
        };
        // A group that has some gets another one as soon as enough of these are gone.
        if *own > 0 {
            write!(
                f,
                "The group {group} has {own} of at most {max} {what}. It gets more only while it has fewer than are free, and \
                 {free} are free: {remedy}"
            )
        } else {
            write!(
                f,
                "There are {max} {what} already, and none is of the group {group}: ask an administrator, who sees \
                 those of others, to remove some"
            )
        }
    }
}

impl std::error::Error for ShareRefusal {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_gets_more_only_while_it_has_fewer_than_are_free() {
        let group = GroupId::parse("/shop").unwrap();
        let check = |own, used| SharedLimit::Deployments.check_share(&group, own, used);
        for (own, used, is_accepted) in
            [(0, 0, true), (49, 49, true), (50, 50, false), (0, 99, true), (1, 99, false), (0, 100, false)]
        {
            assert_eq!(check(own, used).is_ok(), is_accepted, "{own} of {used}");
        }
        let own = check(50, 50).unwrap_err().to_string();
        assert!(own.contains("/shop has 50 of at most 100") && own.contains("cancel ID"), "{own}");
        let others = check(0, 120).unwrap_err().to_string();
        assert!(others.contains("ask an administrator") && !others.contains("cancel"), "{others}");
    }
}
