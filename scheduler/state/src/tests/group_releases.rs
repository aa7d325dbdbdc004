//! The releases of groups, groups that expire, and patterns of groups.

use base::ids::{GroupId, TreeId, TreeKey};
use spec::app::TaskFiles;
use spec::policy::GroupLimits;

use super::*;
use crate::limits::{GROUP_VERSIONS_MAX, RELEASES_MAX};

fn group(path: &str) -> GroupId {
    GroupId::parse_pattern(path).unwrap()
}

fn idle(path: &str, variant: usize) -> App {
    app(path, json!({"cmd": format!("serve {variant}"), "instances": 0}))
}

fn release(test: &mut TestState, app: App, lifetime: Option<Lifetime>) -> Outcome {
    let note = ReleaseNote {
        user: "ann".into(),
        commit: "1a2b".into(),
        is_dirty: true,
        message: "Fix".into(),
        ..ReleaseNote::default()
    };
    let change = GroupDeploy {
        parts: Default::default(),
        deploy: Deploy { force: true, ..test.change(vec![app]) },
        request: GroupRequest::Apps,
        address: GroupId::root(),
        if_match: None,
        release: Some(ReleaseRequest { note, lifetime }),
    };
    test.run(Command::Group(GroupCommand::Deploy(Box::new(change))))
}

fn count_down(test: &mut TestState, path: &str) -> Outcome {
    let removal = test.change(Vec::new()).id;
    test.run(test.state.expiries[path].count_down(&group(path), u64::MAX, removal).unwrap())
}

fn put_secret(test: &mut TestState, name: &str) {
    let secret =
        SecretRecord { earlier: vec![[7; 16]], put_at: Some(test.state.now), ..SecretRecord::default() };
    test.run(Command::Access(AccessCommand::PutSecret { name: name.into(), secret }));
}

fn limit_previews(test: &mut TestState) {
    let policy = Some(GroupPolicy {
        limits: GroupLimits { tasks: Some(3), ..Default::default() },
        ..Default::default()
    });
    test.run(Command::Access(AccessCommand::SetPolicy { group: group("/pr-*"), policy }));
}

/// Applies every command, and leaves a release, an expiry, a pattern and a secret with a history.
pub(super) fn use_releases(test: &mut TestState) {
    let lifetime = Lifetime::Seconds(1000);
    limit_previews(test);
    test.run(Command::Group(GroupCommand::SetLifetime {
        group: group("/pr-1"),
        lifetime,
        renewal: deployment(0),
    }));
    put_secret(test, "pr-1/key");
    assert!(matches!(release(test, idle("/pr-1/web", 0), Some(lifetime)), Outcome::Deployed { .. }));
    count_down(test, "/pr-1");
}

#[test]
fn releases_are_bounded_and_a_busy_group_loses_its_own_first() {
    let mut test = TestState::new(0);
    release(&mut test, idle("/blog/web", 0), None);
    for variant in 0..2 * (RELEASES_MAX + 2) {
        release(&mut test, idle("/shop/web", variant / 2), None);
    }
    let shop = test.state.group_releases["/shop"].clone();
    assert_eq!((shop.len(), shop[0].number), (RELEASES_MAX, 3));
    test.state.trim_releases(shop[0].bytes * 7 / 2);
    assert_eq!(["/blog", "/shop"].map(|path| test.state.group_releases[path].len()), [1, 2]);
    assert!(test.state.visible_in(&group("/blog")).group_releases.keys().eq([&group("/blog")]));
}

#[test]
fn a_release_keeps_the_files_of_an_app_that_was_removed_long_ago() {
    let mut test = TestState::new(0);
    let key = TreeKey { group: group("/shop"), tree: TreeId([1; 32]) };
    let files = vec![TaskFiles { target: "conf".into(), tree: key.tree, read_only: false }];
    test.run(Command::Store(StoreCommand::Add { key, bytes: 1, holders: Vec::new() }));
    release(&mut test, App { files, ..idle("/shop/web", 0) }, None);
    test.complete_all();
    test.remove("/shop/web");
    (0..GROUP_VERSIONS_MAX).for_each(|variant| test.settle(vec![idle("/other", variant)]));
    let later = test.state.now.plus_seconds(86_400);
    assert!(test.state.unused_trees(later).is_empty());
    test.state.trim_releases(0);
    assert_eq!(test.state.unused_trees(later).len(), 1);
}

#[test]
fn an_expiry_spares_its_neighbours_and_the_secrets_of_an_earlier_project() {
    let mut test = TestState::with_settled(0, vec![idle("/pr-10/web", 0)]);
    put_secret(&mut test, "pr-1/old");
    test.advance(86_400_000);
    ["pr-1/new", "pr-10/key", "key"].iter().for_each(|name| put_secret(&mut test, name));
    release(&mut test, idle("/pr-1/web", 0), Some(Lifetime::Seconds(301)));
    assert_eq!(count_down(&mut test, "/pr-1"), Outcome::Done);
    assert!(matches!(count_down(&mut test, "/pr-1"), Outcome::Deployed { .. }));
    assert!(test.state.access.secrets.keys().map(|name| &**name).eq(["key", "pr-1/old", "pr-10/key"]));
    assert!(test.state.has_group("/pr-10") && !test.state.has_group("/pr-1"));
}

#[test]
fn a_pattern_limits_and_shows_its_groups_together() {
    let mut test = TestState::new(0);
    limit_previews(&mut test);
    let two = |path| vec![app(path, json!({"instances": 2}))];
    test.settle([two("/pr-1/web"), two("/prod/web")].concat());
    assert!(matches!(test.deploy(two("/pr-2/web")), Outcome::Refused(_)));
    assert!(test.state.visible_in(&group("/pr-*")).apps.keys().eq([&id("/pr-1/web")]));
}

#[test]
fn a_preview_is_backed_up_only_on_request_and_does_not_expire_after_a_restore() {
    let mut test = TestState::new(0);
    test.run(Command::RegisterAgent { id: None, info: info_with_disk() });
    release(
        &mut test,
        App { id: id("/pr-1/db"), ..resident(json!({"instances": 1})) },
        Some(Lifetime::Seconds(1000)),
    );
    test.start_task("/pr-1/db", 0, 31_000);
    super::backups::use_backups(&mut test);
    let is_queued =
        |test: &TestState| test.state.volumes.values().any(|claim| test.state.is_backup_queued(claim));
    assert!(test.state.volumes.len() == 1 && !is_queued(&test));
    test.run(Command::Backup(BackupCommand::Run { name: "/pr-1".into() }));
    assert!(is_queued(&test));

    test.state.pause_expiries();
    assert_eq!(test.state.expiries["/pr-1"].count_down(&group("/pr-1"), u64::MAX, deployment(0)), None);
}
