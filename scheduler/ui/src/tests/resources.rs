//! Tests of the pages of secrets and tokens.

use spec::ids::GroupId;
use state::{AccessRole, SecretRecord};

use super::*;

#[test]
fn a_secret_names_the_apps_that_may_use_it_and_do() {
    let mut state = cluster(&[]);
    for name in ["shop/KEY", "UNUSED"] {
        let secret = SecretRecord { sealed: b"sealed".into(), changed_at: Timestamp::default() };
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
        "clusterctl secret remove shop/KEY",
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
        let sees =
            |address| !page_for(&client, &state, Vec::new(), address).contains("You cannot see this page");
        assert_eq!(
            (sees("/ui/secrets"), sees("/ui/tokens")),
            (sees_secrets, sees_tokens),
            "{role:?} {group}"
        );
    }
}
