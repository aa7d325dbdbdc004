//! Keeps the other routes of an app from being a way around those that restrict access.

use std::collections::HashMap;
use std::sync::Arc;

use hyper::header::{AUTHORIZATION, COOKIE, HeaderMap, HeaderName};
use routes::{HttpRoute, RouteIndex, paths};

use crate::headers::{climbs, remove_in_any_spelling};

pub struct SideDoors {
    /// The headers in which the app expects to be told who the user is.
    identity: Vec<HeaderName>,
    /// The app's routes with lenient paths, unless they all have the same path.
    lenient: Option<(RouteIndex, Vec<HttpRoute>)>,
}

impl SideDoors {
    /// Returns those of each app that restricts access.
    pub fn by_app(routes: &[HttpRoute]) -> HashMap<String, Arc<Self>> {
        let restricted = routes.iter().filter(|route| route.restricts_access());
        let mut apps: HashMap<_, _> = restricted.map(|route| (&route.app, Vec::new())).collect();
        for route in routes {
            if let Some(own) = apps.get_mut(&route.app) {
                own.push(HttpRoute { path: paths::lenient(&route.path), ..route.clone() });
            }
        }
        apps.into_iter().map(|(app, routes)| (app.clone(), Arc::new(Self::new(routes)))).collect()
    }

    fn new(routes: Vec<HttpRoute>) -> Self {
        let names = routes.iter().flat_map(|route| &route.rules).flat_map(|rules| {
            let copied = rules.forward_auth.iter().flat_map(|auth| &auth.copy_headers);
            copied.chain(rules.basic_auth.iter().flat_map(|auth| &auth.user_header))
        });
        let mut identity: Vec<HeaderName> = names.filter_map(|name| name.parse().ok()).collect();
        // These are the client's own credentials.
        identity.retain(|name| name != AUTHORIZATION && name != COOKIE);
        let has_paths = routes.iter().any(|route| route.path != routes[0].path);
        Self { identity, lenient: has_paths.then(|| (RouteIndex::new(&routes), routes)) }
    }

    /// Whether the app might take a request that has matched `route` for one of a route with other restrictions.
    pub(crate) fn is_ambiguous(&self, route: &HttpRoute, host: &str, path: &str) -> bool {
        let Some((index, routes)) = &self.lenient else { return false };
        let other = index.find(routes, host, &paths::lenient(path), false);
        climbs(path) || other.is_some_and(|other| other.restricts_access() && other.rules != route.rules)
    }

    pub(crate) fn remove_identity(&self, headers: &mut HeaderMap) {
        self.identity.iter().for_each(|name| remove_in_any_spelling(headers, name));
    }
}
