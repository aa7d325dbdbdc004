//! The fuzz target for what the rules of routes read: paths, htpasswd files, URLs and Traefik's labels.

use routes::{AuthUrl, htpasswd, paths};

pub(crate) fn read(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let path = format!("/{text}");
    let normal = paths::normalize(&path);
    assert_eq!(paths::normalize(&normal), normal);
    for form in [&*normal, &paths::lenient(&path)] {
        assert!(
            form.starts_with('/') && !form.contains("//") && form.split('/').all(|segment| segment != "..")
        );
    }
    assert!(htpasswd::parse(&text).flatten().all(|(name, _)| !name.is_empty()));
    assert!(AuthUrl::parse(&text).is_none_or(|url| url.target.starts_with('/')));
    let labels = text.lines().filter_map(|line| line.split_once('='));
    let labels = labels.map(|(key, value)| (format!("traefik.http.{key}"), value.to_owned())).collect();
    assert!(
        spec::app::routing::broken_label_rules(&labels).iter().all(|rule| labels.contains_key(&rule.key))
    );
}

pub(crate) fn examples() -> Vec<Vec<u8>> {
    let texts = [
        "a//%2e%2E/%%36%31;x\\é%2f.",
        "ann:$apr1$abcdefgh$T64oOxnD8c28.dQa.2Lty1\nbob:$6$rounds=1000$a$b",
        "https://login:4180/a?b",
        "routers.a.rule=Host(`a`)\nrouters.a.middlewares=m\nmiddlewares.m.chain.middlewares=n\nmiddlewares.n.ratelimit.average=5",
    ];
    texts.map(Vec::from).into()
}
