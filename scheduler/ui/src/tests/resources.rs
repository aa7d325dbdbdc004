//! Tests of the pages of secrets, tokens, volumes and the network.

use base::ids::GroupId;
use state::{AccessRole, SecretRecord};

use super::*;

#[test]
fn a_secret_names_the_apps_that_may_use_it_and_do() {
    let mut state = cluster(&[]);
    for name in ["shop/KEY", "UNUSED"] {
        let secret =
            SecretRecord { sealed: b"sealed".into(), changed_at: Timestamp::default(), ..Default::default() };
        state.access.secrets.insert(name.into(), secret.into());
    }
    for id in ["/shop/web", "/other"] {
        add_app(&mut state, app(id, json!({"secrets": {"key": {"source": "shop/KEY"}}})));
    }
    let html = page(&state, "/ui/secrets");
    let order = [
        ">UNUSED<",
        ">nothing<",
        ">shop/KEY<",
        "href=\"/ui/app/shop/web\"",
        "clusterctl secrets remove shop/KEY",
    ];
    assert!(order.map(|part| position(&html, part)).is_sorted() && !html.contains("/other"), "{html}");
}

/// The copy of the state that a page is made from may have more than the client can ask the API for.
#[test]
fn secrets_and_tokens_are_listed_only_for_those_who_may_list_them() {
    let state = cluster(&[]);
    for (role, group, sees_secrets, sees_tokens) in [
        (AccessRole::View, "/", false, false),
        (AccessRole::Operate, "/", true, false),
        (AccessRole::Admin, "/shop", true, false),
        (AccessRole::Admin, "/", true, true),
    ] {
        let client = Principal { role, token_group: GroupId::parse(group).unwrap(), ..Principal::local() };
        let sees = |address| !page_for(&client, &state, Vec::new(), address).contains("Permission denied");
        assert_eq!(
            (sees("/ui/secrets"), sees("/ui/tokens")),
            (sees_secrets, sees_tokens),
            "{role:?} {group}"
        );
    }
}

#[test]
fn the_network_lists_machines_with_problems_first_and_offers_to_be_enabled() {
    let shown = |network: &api::NetworkStatus| {
        let (state, measured) = (cluster(&[]), MeasuredAgents::default());
        page_on(Some(network), &Principal::local(), &state, &measured, Vec::new(), "/ui/network")
    };
    let machines = [
        json!({"agent": "1", "host": "good", "subnet": "10.200.1.0/24", "ready": true, "tunnel": "kernel"}),
        json!({"agent": "2", "host": "ill", "ready": false, "problem": HOSTILE}),
    ];
    let address = json!({"name": "/shop/db", "address": "10.200.0.7", "shortNames": ["db"], "ports": [], "backendCount": 1});
    let network = json!({"enabled": true, "onDemand": false, "machines": machines, "addresses": [address]});
    let network: api::NetworkStatus = serde_json::from_value(network).unwrap();
    let html = shown(&network);
    let order = [">ill<", ">good<", "10.200.1.0/24", "href=\"/ui/app/shop/db\"", "10.200.0.7"];
    assert!(order.map(|part| position(&html, part)).is_sorted() && !html.contains(HOSTILE), "{html}");
    assert!(!html.contains("/v1/network/enable"));
    assert!(shown(&api::NetworkStatus { enabled: false, ..network }).contains("/v1/network/enable"));
}

#[test]
fn an_app_names_the_shared_volumes_that_it_mounts() {
    let (mut state, volumes) = (cluster(&[]), json!([{"name": "cache", "target": "/data"}]));
    let fields = json!({"sharedVolumes": volumes});
    add_app(&mut state, app("/shop/web", fields));
    let html = page(&state, "/ui/app/shop/web");
    assert!(html.contains("shared volumes</a>: cache at /data."), "{html}");
}
