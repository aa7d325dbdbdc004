//! Keeps an ingress of 0.4, which ignores rules, from serving the routes that depend on them.
//!
//! In JSON, the backends of such a route are under a key that 0.4 does not know, so it answers 503. That holds however it gets the
//! table: from the leader, from a newer agent, from its successor or from the disk.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::mem::swap;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::table::{HttpRoute, PathMatch, PortRoute, WeightedBackend};

pub(crate) trait Withholding: Clone {
    /// Returns a test for the routes among `all` that 0.4 must not serve.
    fn selector(all: &[Self]) -> impl Fn(&Self) -> bool;

    /// Returns the backends, and the withheld ones.
    fn lists(&mut self) -> [&mut Vec<WeightedBackend>; 2];
}

impl Withholding for HttpRoute {
    fn selector(all: &[Self]) -> impl Fn(&Self) -> bool {
        // On the open routes of these apps, it would pass `/x/../admin` and forged identity headers.
        let restricted: BTreeSet<_> =
            all.iter().filter(|route| route.restricts_access()).map(|route| &route.app).collect();
        move |route| {
            let needs_rules = route.rules.as_ref().is_some_and(|rules| {
                let has_limit = rules.rate_limit.is_some() || rules.max_body_bytes.is_some();
                let rewrites = rules.redirect.is_some() || !rules.request_headers.is_empty();
                // 0.4 serves labels without these, and an upgrade of the masters must not end that.
                rules.https || route.path_match == PathMatch::Segments && (has_limit || rewrites)
            });
            needs_rules || route.maintenance.is_some() || restricted.contains(&route.app)
        }
    }

    fn lists(&mut self) -> [&mut Vec<WeightedBackend>; 2] {
        [&mut self.backends, &mut self.withheld]
    }
}

impl Withholding for PortRoute {
    fn selector(_: &[Self]) -> impl Fn(&Self) -> bool {
        |port| !crate::rules::is_default(&port.proxy_protocol)
    }

    fn lists(&mut self) -> [&mut Vec<WeightedBackend>; 2] {
        [&mut self.backends, &mut self.withheld]
    }
}

pub(crate) fn serialize<R: Withholding + Serialize, S: Serializer>(
    routes: &[R],
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let is_withheld = R::selector(routes);
    serializer.collect_seq(routes.iter().map(|route| {
        let mut written = Cow::Borrowed(route);
        if is_withheld(route) {
            let [backends, withheld] = written.to_mut().lists();
            swap(backends, withheld);
        }
        written
    }))
}

pub(crate) fn deserialize<'de, R: Withholding + Deserialize<'de>, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<R>, D::Error> {
    let mut routes = Vec::<R>::deserialize(deserializer)?;
    routes.iter_mut().map(R::lists).for_each(|[backends, withheld]| backends.append(withheld));
    Ok(routes)
}
