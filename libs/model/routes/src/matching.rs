//! Finds the route of a request, and the certificate of a server name.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::HashMap;
use std::iter::{once, once_with};

use crate::table::{HttpRoute, PathMatch};

/// Values by host name. A name is looked up as itself, then as `*.` and its parent, then as `*`. So `*.example.com` stands
/// for exactly one label, as it does in a certificate. Case and a final dot do not matter.
#[derive(Debug)]
pub struct HostMap<T> {
    exact: HashMap<String, T>,
    by_parent: HashMap<String, T>,
}

impl<T> HostMap<T> {
    /// Returns the value of the most specific pattern that matches `host`.
    pub fn get(&self, host: &str) -> Option<&T> {
        self.all(host).next()
    }

    /// Returns the values of the patterns that match `host`, the most specific first.
    fn all<'a, 'h>(&'a self, host: &'h str) -> impl Iterator<Item = &'a T> + use<'a, 'h, T> {
        let host = match host.bytes().any(|byte| byte.is_ascii_uppercase()) {
            true => Cow::Owned(normalized(host)),
            false => Cow::Borrowed(host.trim_end_matches('.')),
        };
        let exact = self.exact.get(&*host);
        let wildcard = once_with(move || self.by_parent.get(host.split_once('.')?.1));
        once(exact).chain(wildcard).chain(once_with(|| self.exact.get("*"))).flatten()
    }
}

fn normalized(pattern: &str) -> String {
    pattern.trim_end_matches('.').to_ascii_lowercase()
}

impl<T> FromIterator<(String, T)> for HostMap<T> {
    fn from_iter<I: IntoIterator<Item = (String, T)>>(entries: I) -> Self {
        let mut map = Self { exact: HashMap::new(), by_parent: HashMap::new() };
        for (pattern, value) in entries {
            let pattern = normalized(&pattern);
            match pattern.strip_prefix("*.") {
                Some(parent) => map.by_parent.insert(parent.to_owned(), value),
                None => map.exact.insert(pattern, value),
            };
        }
        map
    }
}

impl HttpRoute {
    /// Returns the part of `path` after the route's prefix, or `None` if it does not match.
    pub fn path_after_prefix<'a>(&self, path: &'a str) -> Option<&'a str> {
        let prefix = self.prefix();
        let (start, rest) = path.split_at_checked(prefix.len())?;
        let matches = match self.path_match {
            PathMatch::Segments => start == prefix && (rest.is_empty() || rest.starts_with('/')),
            PathMatch::Text => start == prefix,
            PathMatch::TextIgnoringCase => start.eq_ignore_ascii_case(prefix),
        };
        matches.then_some(rest)
    }

    /// Returns whether `path` is just the prefix that the route strips. The app would take it for `/`, and a browser would resolve
    /// the page's relative links outside the prefix. Routes from labels behave as their own proxies do.
    pub fn needs_final_slash(&self, path: &str) -> bool {
        self.strip_prefix && self.path_match == PathMatch::Segments && path == self.prefix()
    }

    /// Returns the top-level group of the app, which is empty for one directly under the root.
    fn group(&self) -> &str {
        self.app.trim_start_matches('/').split_once('/').map_or("", |(group, _)| group)
    }

    fn prefix(&self) -> &str {
        if self.path_match == PathMatch::Segments { self.path.trim_end_matches('/') } else { &self.path }
    }
}

/// Routes by host. Of those that match its path, a request takes the one with the most specific pattern for its host, then the
/// highest priority, then the longest path, then the first. The most specific pattern also decides which top-level group has the
/// host, so a wildcard never serves pages under the name of another group.
#[derive(Debug)]
pub struct RouteIndex(HostMap<Vec<usize>>);

impl RouteIndex {
    /// Whether a route has this host, with whatever path.
    pub fn has_host(&self, host: &str) -> bool {
        self.0.get(host).is_some()
    }

    /// Indexes `routes`.
    pub fn new(routes: &[HttpRoute]) -> Self {
        let mut order: Vec<_> = routes.iter().enumerate().collect();
        order.sort_by_key(|(_, route)| Reverse((route.priority, route.prefix().len())));
        let mut by_host: HashMap<String, Vec<usize>> = HashMap::new();
        for (position, route) in order {
            for host in &route.hosts {
                by_host.entry(normalized(host)).or_default().push(position);
            }
        }
        Self(by_host.into_iter().collect())
    }

    /// Returns the route of a request. `routes` are those that were indexed, in the same order, and `host` has no port.
    pub fn find<'a, R: AsRef<HttpRoute>>(
        &self,
        routes: &'a [R],
        host: &str,
        path: &str,
        tls: bool,
    ) -> Option<&'a R> {
        let matches = |route: &&R| {
            let route = route.as_ref();
            !(tls && route.http_only) && route.path_after_prefix(path).is_some()
        };
        let mut patterns = self.0.all(host);
        let own = patterns.next()?;
        own.iter().map(|&position| &routes[position]).find(matches).or_else(|| {
            let group = routes[own[0]].as_ref().group();
            let wider = patterns.flatten().map(|&position| &routes[position]);
            wider.filter(|route| route.as_ref().group() == group).find(matches)
        })
    }
}

impl AsRef<HttpRoute> for HttpRoute {
    fn as_ref(&self) -> &HttpRoute {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn route(app: &str, host: &str, path: &str) -> HttpRoute {
        HttpRoute { app: app.into(), hosts: vec![host.into()], path: path.into(), ..HttpRoute::default() }
    }

    fn app<'a>(routes: &'a [HttpRoute], host: &str, path: &str) -> Option<&'a str> {
        RouteIndex::new(routes).find(routes, host, path, true).map(|route| route.app.as_str())
    }

    #[test]
    fn a_request_takes_the_most_specific_pattern_that_has_its_path() {
        let routes = [route("any", "*", ""), route("wild", "*.a.test", ""), route("own", "X.a.test", "/api")];
        assert_eq!(app(&routes, "x.A.test.", "/api"), Some("own"));
        assert_eq!(app(&routes, "x.a.test", "/"), Some("wild"));
        assert_eq!(app(&routes, "y.a.test", "/"), Some("wild"));
        assert_eq!(app(&routes, "z.y.a.test", "/"), Some("any"));
        assert_eq!(app(&routes, "a.test", "/"), Some("any"));
    }

    #[test]
    fn a_wildcard_gets_no_path_of_a_host_of_another_group() {
        let routes = |wildcard| [route(wildcard, "*.a.test", ""), route("/shop/api", "x.a.test", "/api")];
        assert_eq!(app(&routes("/shop/sites/web"), "x.a.test", "/"), Some("/shop/sites/web"));
        assert_eq!(app(&routes("/blog/web"), "x.a.test", "/"), None);
        assert_eq!(app(&routes("/shop"), "x.a.test", "/"), None);
    }

    #[test]
    fn another_route_changes_only_the_requests_that_it_gets() {
        let hosts = ["*", "*.a.test", "x.a.test", "y.a.test"];
        let paths = ["", "/api", "/api/v2", "/apiary"];
        let all: Vec<_> = (hosts.iter())
            .flat_map(|host| paths.map(|path| route(&format!("{host}{path}").replace('/', "-"), host, path)))
            .collect();
        for (first, second) in all.iter().flat_map(|first| all.iter().map(move |second| (first, second))) {
            for added in &all {
                let routes = [first.clone(), second.clone(), added.clone()];
                for host in ["x.a.test", "y.a.test", "z.a.test", "a.test"] {
                    for path in ["/", "/api", "/api/v2/x", "/apiary"] {
                        let (before, after) = (app(&routes[..2], host, path), app(&routes, host, path));
                        assert!(after == before || after == Some(&added.app), "{host}{path}: {routes:?}");
                    }
                }
            }
        }
    }

    #[test]
    fn the_longest_path_wins_unless_another_has_priority() {
        let mut routes = [route("root", "a", "/"), route("api", "a", "/api/")];
        assert_eq!(app(&routes, "a", "/api"), Some("api"));
        assert_eq!(app(&routes, "a", "/api/x"), Some("api"));
        assert_eq!(app(&routes, "a", "/apiary"), Some("root"));
        routes[0].priority = 1;
        assert_eq!(app(&routes, "a", "/api"), Some("root"));
    }

    #[test]
    fn a_text_prefix_matches_inside_a_segment() {
        let mut routes = [HttpRoute { path_match: PathMatch::Text, ..route("api", "a", "/api") }];
        assert_eq!(app(&routes, "a", "/apiary"), Some("api"));
        assert_eq!(app(&routes, "a", "/API"), None);
        assert_eq!(app(&routes, "a", "/apé"), None);
        routes[0].path_match = PathMatch::TextIgnoringCase;
        assert_eq!(app(&routes, "a", "/API"), Some("api"));
    }

    #[test]
    fn a_route_for_plain_http_is_hidden_from_https() {
        let routes = [HttpRoute { http_only: true, ..route("plain", "a", "") }];
        assert_eq!(app(&routes, "a", "/"), None);
        assert!(RouteIndex::new(&routes).find(&routes, "a", "/", false).is_some());
    }
}
