//! Turns the middlewares of a Traefik router into rules.

use std::collections::BTreeMap;

use regex::{Regex, RegexBuilder};
use routes::{AuthUrl, RateLimit, RouteRules, parse_network};

use super::labels::{LabelReader, RoutingLabel};
use super::{RouteAddress, RouteOptions, is_path, rule_checks};
use crate::primitives::units::{parse_flag, parse_seconds};

pub(super) const MIDDLEWARES: &str = "traefik.http.middlewares.";
/// The kinds that decide who is served. Nobody can tell what a plugin does.
const GUARDS: [&str; 6] = ["basicauth", "digestauth", "forwardauth", "ipallowlist", "ipwhitelist", "plugin"];
/// The middlewares of one router, with those of its chains, which may form a cycle.
const CHAIN_MAX: usize = 32;
/// The labels of one middleware. Each is checked together with the earlier ones.
const OPTIONS_MAX: usize = 64;
/// Every master compiles a pattern whenever the definition changes.
const PATTERN_BYTES_MAX: usize = 64 * 1024;
const UNSUPPORTED: &str = "is not supported by the built-in load balancer";
/// Options of `headers` with their response header, and its value if the option is a flag.
const SECURITY_HEADERS: [(&str, &str, Option<&str>); 7] = [
    ("framedeny", "x-frame-options", Some("DENY")),
    ("contenttypenosniff", "x-content-type-options", Some("nosniff")),
    ("browserxssfilter", "x-xss-protection", Some("1; mode=block")),
    ("customframeoptionsvalue", "x-frame-options", None),
    ("contentsecuritypolicy", "content-security-policy", None),
    ("referrerpolicy", "referrer-policy", None),
    ("permissionspolicy", "permissions-policy", None),
];
/// Options of `headers` for CORS, with their response header.
const CORS_HEADERS: [(&str, &str); 6] = [
    ("accesscontrolalloworiginlist", "access-control-allow-origin"),
    ("accesscontrolallowcredentials", "access-control-allow-credentials"),
    ("accesscontrolallowheaders", "access-control-allow-headers"),
    ("accesscontrolallowmethods", "access-control-allow-methods"),
    ("accesscontrolexposeheaders", "access-control-expose-headers"),
    ("accesscontrolmaxage", "access-control-max-age"),
];
/// The value of one of these. Each route of the router has a copy.
const CORS_BYTES_MAX: usize = 4096;

/// The labels of one middleware, by keys such as `basicauth.users`.
type Middleware<'a> = BTreeMap<String, RoutingLabel<'a>>;

/// The middlewares that routers have named so far.
#[derive(Default)]
pub(super) struct Middlewares<'a>(BTreeMap<String, Middleware<'a>>);

/// What the middlewares of one router do.
#[derive(Clone, Default)]
pub(super) struct RouterEffects<'a> {
    pub(super) rules: RouteRules,
    pub(super) options: RouteOptions,
    redirects: Vec<PatternRedirect<'a>>,
    /// Apart from the rules, whose size decides whether there is a route. Masters of 0.5 must agree on that.
    pub(super) cors: BTreeMap<String, String>,
}

#[derive(Clone)]
struct PatternRedirect<'a> {
    label: RoutingLabel<'a>,
    pattern: Regex,
    replacement: &'a str,
    is_temporary: bool,
}

fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty())
}

impl<'a> Middlewares<'a> {
    /// Reads the middlewares that a label names. Returns `None` if serving the router could expose what they protect.
    pub(super) fn effects(
        &mut self,
        reader: &mut LabelReader<'a>,
        names: RoutingLabel<'a>,
    ) -> Option<RouterEffects<'a>> {
        let mut effects = RouterEffects::default();
        let mut pending: Vec<&str> = list(names.value).collect();
        let mut guards = BTreeMap::new();
        for _ in 0..=CHAIN_MAX {
            if pending.is_empty() {
                return Some(effects);
            }
            let name = pending.remove(0).to_ascii_lowercase();
            let own =
                ["@docker", "@swarm", "@marathon"].iter().find_map(|provider| name.strip_suffix(provider));
            let prefix = format!("{MIDDLEWARES}{}.", own.unwrap_or(&name));
            let middleware = self.0.entry(prefix.clone()).or_insert_with(|| {
                let keys = reader.keys(&prefix).into_iter();
                keys.filter_map(|key| Some((key[prefix.len()..].to_owned(), reader.take(&key)?))).collect()
            });
            if middleware.is_empty() {
                return reader.refuse(
                    names,
                    "names a middleware that no label defines, and which may restrict access",
                );
            } else if middleware.len() > OPTIONS_MAX {
                return reader
                    .refuse(names, &format!("names a middleware with more than {OPTIONS_MAX} labels"));
            }
            for (key, &label) in &*middleware {
                let (kind, option) = key.split_once('.').unwrap_or((key, ""));
                let is_guard = GUARDS.contains(&kind);
                let kind = kind.replace("ipwhitelist", "ipallowlist");
                if is_guard && *guards.entry(kind.clone()).or_insert_with(|| prefix.clone()) != prefix {
                    return reader
                        .refuse(names, &format!("must not name two middlewares of the kind {kind}"));
                }
                if key == "chain.middlewares" {
                    pending.splice(..0, list(label.value));
                    continue;
                }
                let mut changed = effects.clone();
                let outcome = changed.set(middleware, &kind, option, label);
                if let Some(message) = outcome.as_ref().err().filter(|message| *message != UNSUPPORTED) {
                    reader.note_invalid(label, message);
                }
                match outcome {
                    Ok(()) => effects = changed,
                    Err(message) if is_guard || message != UNSUPPORTED && kind == "ratelimit" => {
                        return reader.refuse(label, &message);
                    }
                    Err(message) => reader.warn(label, &format!("has no effect: it {message}")),
                }
            }
        }
        reader.refuse(names, &format!("must name at most {CHAIN_MAX} middlewares"))
    }
}

impl<'a> RouterEffects<'a> {
    /// Applies one label. An option that only qualifies another is read together with that.
    fn set(
        &mut self,
        all: &Middleware<'a>,
        kind: &str,
        option: &str,
        label: RoutingLabel<'a>,
    ) -> Result<(), String> {
        let other = |option: &str| all.get(&format!("{kind}.{option}")).map(|label| label.value);
        let is_on = |option: &str| other(option).and_then(parse_flag) == Some(true);
        let number = |text: &str| text.parse::<u32>().or(Err("must be a whole number"));
        let period = |text| parse_seconds(text).filter(|seconds| *seconds >= 1.0 && seconds.fract() == 0.0);
        let rules = &mut self.rules;
        let value = label.value;
        match (kind, option) {
            ("basicauth", "users") => {
                let auth = rules.basic_auth.get_or_insert_default();
                auth.users = list(value).collect::<Vec<_>>().join("\n");
                auth.realm = Some(other("realm").unwrap_or("traefik").to_owned());
                auth.user_header = other("headerfield").map(str::to_owned);
                rules
                    .request_headers
                    .extend(is_on("removeheader").then(|| ("authorization".into(), String::new())));
            }
            ("basicauth", "realm" | "headerfield" | "removeheader") => {
                _ = other("users").ok_or(UNSUPPORTED)?
            }
            ("forwardauth", "address") => {
                let auth = rules.forward_auth.get_or_insert_default();
                auth.url = value.to_owned();
                auth.copy_headers =
                    list(other("authresponseheaders").unwrap_or_default()).map(str::to_owned).collect();
            }
            ("forwardauth", "authresponseheaders" | "trustforwardheader" | "maxresponsebodysize") => {
                other("address").ok_or("needs an address")?;
            }
            ("ipallowlist", "sourcerange") => {
                let networks: Option<_> = list(value).map(parse_network).collect();
                rules.allow = Some(networks.ok_or("must be a list of networks such as 10.0.0.0/8")?);
            }
            ("ratelimit", "average") => {
                let seconds = other("period").and_then(period).map_or(1, |seconds| seconds as u32);
                let burst = other("burst").and_then(|burst| burst.parse().ok()).unwrap_or(1).max(1);
                rules.rate_limit = Some(RateLimit { requests: number(value)?, seconds, burst })
                    .filter(|limit| limit.requests > 0);
            }
            ("ratelimit", "burst") => _ = number(value)?,
            ("ratelimit", "period") => _ = period(value).ok_or("must be whole seconds, such as 10s or 1m")?,
            ("buffering", "maxrequestbodybytes") => {
                rules.max_body_bytes =
                    Some(value.parse().or(Err("must be a whole number"))?).filter(|bytes| *bytes > 0);
            }
            ("compress", "") => rules.compress = parse_flag(value) != Some(false),
            ("stripprefix", "prefixes") if list(value).all(is_path) && value.len() <= 4096 => {
                self.options.strip_prefixes.extend(list(value).map(str::to_owned));
            }
            ("redirectscheme", "scheme") if value == "https" => {
                self.options.redirect_to_https = true;
                rules.temporary_redirect = !is_on("permanent");
            }
            ("redirectregex", "regex") => {
                let pattern = RegexBuilder::new(value).size_limit(PATTERN_BYTES_MAX).build();
                self.redirects.push(PatternRedirect {
                    label,
                    pattern: pattern.or(Err("must be a short regular expression"))?,
                    replacement: other("replacement")
                        .filter(|text| text.len() <= 1024)
                        .ok_or("needs a replacement")?,
                    is_temporary: !is_on("permanent"),
                });
            }
            ("redirectscheme" | "redirectregex", "permanent" | "replacement")
            | ("headers", "stsincludesubdomains" | "stspreload" | "addvaryheader") => {}
            ("headers", _) if let Some((_, name)) = CORS_HEADERS.iter().find(|row| row.0 == option) => {
                other(CORS_HEADERS[0].0).filter(|_| value.len() <= CORS_BYTES_MAX).ok_or(UNSUPPORTED)?;
                let value = match option {
                    "accesscontrolallowcredentials" => is_on(option).then(|| true.to_string()),
                    _ => Some(list(value).collect::<Vec<_>>().join(",")),
                };
                self.cors.extend(value.map(|value| ((*name).to_owned(), value)));
            }
            ("headers", "stsseconds") => {
                let subdomains = if is_on("stsincludesubdomains") { "; includeSubDomains" } else { "" };
                let preload = if is_on("stspreload") { "; preload" } else { "" };
                let policy = format!("max-age={}{subdomains}{preload}", number(value)?);
                rules.response_headers.insert("strict-transport-security".into(), policy);
            }
            ("headers", _) => match option.split_once('.') {
                Some(("customrequestheaders", name)) => {
                    _ = rules.request_headers.insert(name.into(), value.into())
                }
                Some(("customresponseheaders", name)) => {
                    _ = rules.response_headers.insert(name.into(), value.into())
                }
                _ => {
                    let &(_, name, fixed) =
                        SECURITY_HEADERS.iter().find(|row| row.0 == option).ok_or(UNSUPPORTED)?;
                    if fixed.is_none() || is_on(option) {
                        rules.response_headers.entry(name.into()).or_insert(fixed.unwrap_or(value).into());
                    }
                }
            },
            _ => return Err(UNSUPPORTED.to_owned()),
        }
        rule_checks::violations(rules).pop().map_or(Ok(()), |violation| Err(violation.message))
    }

    /// Returns the options for each of the router's addresses.
    pub(super) fn options(
        &self,
        reader: &mut LabelReader<'a>,
        addresses: &[RouteAddress],
    ) -> Vec<RouteOptions> {
        let rules = RouteRules { cors: self.cors.clone(), ..self.rules.clone() }.boxed();
        let mut all = vec![RouteOptions { rules, ..self.options.clone() }; addresses.len()];
        // Backwards, so that the first one that matches stays.
        for redirect in self.redirects.iter().rev() {
            let applied = addresses
                .iter()
                .zip(&mut all)
                .filter_map(|(address, options)| redirect.apply(address, options));
            if applied.count() == 0 {
                reader.warn(
                    redirect.label,
                    "has no effect: it must redirect a whole host of its router, and keep the path",
                );
            }
        }
        all
    }
}

impl PatternRedirect<'_> {
    /// Returns what takes the place of the scheme and the host, if the rest of a URL stays. The same redirect is written in many
    /// ways, so the pattern is tried rather than read.
    fn origin(&self, scheme: &str, address: &RouteAddress) -> Option<String> {
        let [short, long] = ["/x", "/Any/page.1?a=b"].map(|rest| {
            let url = format!("{scheme}://{address}{rest}");
            let replaced = self.pattern.replace(&url, self.replacement);
            let origin = replaced.strip_suffix(rest)?.strip_suffix(address.path())?;
            (replaced != url).then(|| origin.to_owned())
        });
        short.filter(|short| Some(short) == long.as_ref())
    }

    fn apply(&self, address: &RouteAddress, options: &mut RouteOptions) -> Option<()> {
        let plain = self.origin("http", address);
        let origin = self.origin("https", address).or(plain.clone())?;
        let url = AuthUrl::parse(&origin)?;
        let mut rules = *options.rules.clone().unwrap_or_default();
        rules.temporary_redirect = self.is_temporary;
        if Some(url.host) != address.host() {
            let keeps_scheme = url.is_https && plain == Some(format!("http://{}", url.host));
            rules.redirect = Some(if keeps_scheme { url.host } else { &origin }.to_owned());
        } else if url.is_https && url.target == "/" {
            options.redirect_to_https = true;
        } else {
            return None;
        }
        rule_checks::violations(&rules).is_empty().then(|| options.rules = rules.boxed())
    }
}
