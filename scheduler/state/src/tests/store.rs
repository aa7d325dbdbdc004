//! Who holds uploaded trees, who may use them, and when they are forgotten.

use base::ids::{GroupId, TreeId, TreeKey};
use spec::app::TaskFiles;

use super::*;
use crate::agent_condition::NO_CONDITIONS;
use crate::limits::UNUSED_TREE_SECONDS_MAX;

const GRACE_MILLIS: u64 = UNUSED_TREE_SECONDS_MAX * 1000;

fn key(group: &str, number: u8) -> TreeKey {
    TreeKey { group: GroupId::parse(group).unwrap(), tree: TreeId([number; 32]) }
}

fn with_agents(count: usize) -> TestState {
    let mut test = TestState::new(0);
    for _ in 0..count {
        test.run(Command::RegisterAgent {
            id: None,
            info: AgentInfo { version: "0.4.0".to_owned(), ..info(1000) },
        });
    }
    test
}

fn change(test: &mut TestState, command: StoreCommand) {
    assert_eq!(test.run(Command::Store(command)), Outcome::Done);
}

fn candidates(test: &TestState, key: &TreeKey) -> Vec<AgentId> {
    test.state.holder_candidates(key, &NO_CONDITIONS)
}

/// Adds a tree, and returns its holders.
fn upload(test: &mut TestState, key: &TreeKey) -> Vec<AgentId> {
    let holders: Vec<AgentId> = candidates(test, key).into_iter().take(TREE_COPIES).collect();
    change(test, StoreCommand::Add { key: key.clone(), bytes: 1, holders: holders.clone() });
    holders
}

fn set_holders(test: &mut TestState, key: &TreeKey, holders: &[AgentId]) {
    let checked_at = test.state.store.trees[key].checked_at;
    change(test, StoreCommand::SetHolders { key: key.clone(), checked_at, holders: holders.to_vec() });
}

fn tag(key: &TreeKey) -> ImageTag {
    ImageTag { group: key.group.clone(), name: "web:latest".to_owned() }
}

fn tag_image(key: &TreeKey) -> StoreCommand {
    StoreCommand::TagImage { tag: tag(key), tree: key.tree, image_id: "sha256:1".to_owned() }
}

fn with_files(path: &str, key: &TreeKey) -> Vec<App> {
    let files = vec![TaskFiles { target: "conf".into(), tree: key.tree, read_only: false }];
    vec![App { files, ..app(path, json!({"instances": 0})) }]
}

fn unused(test: &TestState) -> Vec<(TreeKey, Timestamp)> {
    test.state.unused_trees(Timestamp::from_millis(test.at))
}

fn due(test: &TestState) -> usize {
    test.state.trees_to_replicate(Timestamp::from_millis(test.at)).len()
}

/// Applies every command, and leaves a tree with a former holder and a tag.
pub(super) fn use_store(test: &mut TestState) {
    let (kept, forgotten, holders) = (key("/media", 101), key("/", 102), [test.agent(0), test.agent(1)]);
    for key in [&kept, &forgotten] {
        change(test, StoreCommand::Add { key: key.clone(), bytes: 5, holders: holders.to_vec() });
        change(test, tag_image(key));
    }
    change(test, StoreCommand::Doubt { key: kept.clone() });
    set_holders(test, &kept, &holders[..1]);
    change(test, StoreCommand::RemoveImage { tag: tag(&forgotten) });
    let used_at = test.state.store.trees[&forgotten].used_at;
    change(test, StoreCommand::Forget { trees: vec![(forgotten, used_at)] });
}

/// Tags the tree that [`use_store`] leaves with the id of its content.
pub(super) fn use_content_ids(test: &mut TestState) {
    let kept = key("/media", 101);
    let content_id = "content".to_owned();
    change(
        test,
        StoreCommand::TagContent {
            tag: tag(&kept),
            tree: kept.tree,
            image_id: "sha256:1".to_owned(),
            content_id,
        },
    );
}

/// Uses the tree and the tag that [`use_store`] leaves, in an app and in a run.
pub(super) fn use_uploads(test: &mut TestState) {
    let kept = key("/media", 101);
    let mut apps = with_files("/media/files", &kept);
    apps[0].pushed_images.insert("web".to_owned(), kept.tree);
    assert!(matches!(test.deploy(apps), Outcome::Deployed { .. }));
    let run = json!({"docker": {"image": "web"}, "files": [{"target": ".", "tree": kept.tree}]});
    test.run_job(JobCommand::Create { job: crate::testing::fixture::job("media.pushed", json!({}), run) });
    let run = test.start("media.pushed");
    assert_eq!(test.state.runs[&run].job.definition(&run).pushed_image(), Some(kept.tree));
}

#[test]
fn a_tag_keeps_its_tree_while_its_content_is_the_same_and_an_agent_holds_it() {
    let mut test = with_agents(2);
    let push = |test: &mut TestState, number: u8, content_id: &str| {
        let new = key("/", number);
        upload(test, &new);
        let (image_id, content_id) = (format!("sha256:{number}"), content_id.to_owned());
        change(test, StoreCommand::TagContent { tag: tag(&new), tree: new.tree, image_id, content_id });
        test.state.store.images[&tag(&new)].tree.0[0]
    };
    assert_eq!([push(&mut test, 1, "a"), push(&mut test, 2, "a"), push(&mut test, 3, "b")], [1, 1, 3]);
    set_holders(&mut test, &key("/", 3), &[]);
    assert_eq!(push(&mut test, 4, "b"), 4);
}

#[test]
fn a_name_means_the_image_of_the_closest_group_unless_a_policy_lists_images() {
    let mut test = with_agents(2);
    for key in [key("/", 1), key("/shop", 2), key("/blog", 3)] {
        upload(&mut test, &key);
        change(&mut test, tag_image(&key));
    }
    let policy = spec::policy::Policy { images: Some(vec!["web".to_owned()]), ..Default::default() };
    let policy = Some(GroupPolicy { policy, ..GroupPolicy::default() });
    test.run(Command::Access(AccessCommand::SetPolicy { group: GroupId::parse("/blog").unwrap(), policy }));
    let found = ["/web", "/shop/eu/web", "/blog/web"].map(|path| test.state.pushed_image(path, "web"));
    assert_eq!(found, [1, 2, 1].map(|number| Some(TreeId([number; 32]))));
    assert_eq!(test.state.pushed_image("/web", "web:2"), None);
}

#[test]
fn trees_of_one_top_level_group_prefer_the_same_agents() {
    let test = with_agents(5);
    let first = candidates(&test, &key("/shop", 1));
    assert_eq!(first.len(), 5);
    assert_eq!(candidates(&test, &key("/shop/prod", 2)), first);
    assert!((0..20).any(|n| candidates(&test, &key(&format!("/group{n}"), 1)) != first));
}

#[test]
fn a_lost_holder_keeps_its_copy_until_another_agent_has_one() {
    let (mut test, key) = (with_agents(3), key("/", 1));
    let holders = upload(&mut test, &key);
    assert_eq!(due(&test), 0);
    test.run(Command::MarkAgentLost { id: holders[0].clone() });
    assert_eq!(due(&test), 1);

    set_holders(&mut test, &key, &holders[1..]);
    assert_eq!(test.state.store.trees[&key].former_holders, holders[..1]);
    let next = candidates(&test, &key);
    assert_eq!((next.len(), &next[0]), (2, &holders[1]));
    set_holders(&mut test, &key, &next);
    assert_eq!((due(&test), test.state.store.trees[&key].keepers().count()), (0, 2));
}

#[test]
fn a_drained_holder_is_needed_until_it_is_replaced_and_stays_if_nobody_can() {
    for (agents, leaving) in [(3, 1), (2, 0)] {
        let (mut test, key) = (with_agents(agents), key("/", 1));
        let drained = upload(&mut test, &key).remove(0);
        let drain = SchedulingChange::Drain { timeout_millis: None };
        test.run(Command::SetScheduling { agent: drained.clone(), change: drain });
        assert_eq!((test.state.trees_leaving(&test.state.agents[&drained]), due(&test)), (leaving, leaving));
        assert_eq!(candidates(&test, &key).last(), Some(&drained));
    }
}

#[test]
fn the_result_of_a_check_does_not_undo_a_later_upload() {
    let (mut test, key) = (with_agents(2), key("/", 1));
    let holders = upload(&mut test, &key);
    let checked_at = test.state.store.trees[&key].checked_at;
    test.advance(1);
    upload(&mut test, &key);
    change(&mut test, StoreCommand::SetHolders { key: key.clone(), checked_at, holders: Vec::new() });
    assert_eq!(test.state.store.trees[&key].holders, holders);
}

#[test]
fn earlier_versions_and_tags_keep_their_trees() {
    let (mut test, keys) = (with_agents(2), [1, 2, 3, 4].map(|number| key("/shop", number)));
    keys.iter().for_each(|key| drop(upload(&mut test, key)));
    test.settle(with_files("/shop/web", &keys[0]));
    test.settle(with_files("/shop/web", &keys[1]));
    change(&mut test, tag_image(&keys[2]));
    assert_eq!(unused(&test), []);
    test.advance(2 * GRACE_MILLIS);
    let trees = unused(&test);
    change(&mut test, StoreCommand::Forget { trees });
    assert!(test.state.store.trees.keys().eq(&keys[..3]));
}

#[test]
fn a_deploy_that_races_with_collection_keeps_its_tree_or_is_refused() {
    let (mut test, [first, second]) = (with_agents(2), [key("/", 1), key("/", 2)]);
    upload(&mut test, &first);
    upload(&mut test, &second);
    test.advance(GRACE_MILLIS);
    let trees = unused(&test);
    assert_eq!(trees.len(), 2);
    test.settle(with_files("/early", &first));
    change(&mut test, StoreCommand::Forget { trees });
    assert!(test.state.store.trees.contains_key(&first));
    assert!(matches!(test.deploy(with_files("/late", &second)), Outcome::Refused(RefusalReason::Invalid(_))));
}

#[test]
fn a_group_neither_uses_nor_sees_nor_changes_the_trees_of_another() {
    let (mut test, shop, lab) = (with_agents(2), key("/shop", 1), key("/lab", 1));
    upload(&mut test, &shop);
    change(&mut test, tag_image(&shop));
    assert!(matches!(
        test.deploy(with_files("/lab/web", &shop)),
        Outcome::Refused(RefusalReason::Invalid(_))
    ));
    assert_eq!(test.state.visible_in(&lab.group).store, TreeStore::default());
    let by = Requester {
        name: "ann".into(),
        group: lab.group.clone(),
        address: None,
        request: String::new(),
        wipes: false,
        overrides_protection: false,
        codes_refusal: false,
    };
    for command in
        [tag_image(&lab), StoreCommand::RemoveImage { tag: tag(&shop) }, StoreCommand::Doubt { key: lab }]
    {
        assert!(matches!(test.run(Command::Store(command).requested_by(by.clone())), Outcome::Refused(_)));
    }
}

#[test]
fn a_snapshot_keeps_the_store_and_a_restore_has_it_checked() {
    let mut test = with_agents(2);
    use_store(&mut test);
    assert_eq!(State::restore(test.state.snapshot()).unwrap().store, test.state.store);
    test.advance(7 * 86_400_000);
    upload(&mut test, &key("/media", 101));
    assert_eq!(due(&test), 0);
    test.state.store.doubt_all();
    assert_eq!(due(&test), 1);
}

/// Applies the commands about results, and leaves some in the store.
pub(super) fn save_results(test: &mut TestState) {
    let fields = json!({"results": {"paths": ["out"]}, "checkpoint": {"path": "ckpt"}});
    test.run_job(JobCommand::Create { job: crate::testing::fixture::job("saving", fields, json!({})) });
    let run = test.start("saving");
    let task = test.state.runs[&run].info.task_id(0, 1);
    let save = crate::testing::runs::saved_tree(&task, test.agent(0), 103, false);
    let delete = StoreCommand::DeleteSaved { group: save.key.group.clone(), run: run.clone() };
    change(test, StoreCommand::Save(Box::new(save)));
    change(
        test,
        StoreCommand::SaveFailed(SaveFailure { task, is_checkpoint: true, reason: "full".to_owned() }.into()),
    );
    assert_eq!(test.run(Command::Store(delete)), Outcome::Refused(StoreRefusal::RunActive(run).into()));
}

#[test]
fn results_count_against_their_own_group_and_go_with_their_job() {
    let mut test = with_agents(1);
    save_results(&mut test);
    let job = crate::testing::runs::job_id;
    assert_eq!(["saving", "other", "lab.train"].map(|id| test.state.saved_space(&job(id)).bytes), [1, 1, 0]);
    assert!(unused(&test).is_empty());
    test.state.runs.clear();
    test.state.jobs.clear();
    test.advance(1);
    assert_eq!(unused(&test).len(), 1);
}

#[test]
fn uploads_come_from_the_backup_once_the_machines_with_their_copies_are_off() {
    let mut test = with_agents(3);
    backups::use_backups(&mut test);
    let holders = upload(&mut test, &key("/shop", 1));
    let awaited = |test: &TestState| test.state.backups.as_ref().unwrap().recovery.uploads.clone();

    for (id, expected) in holders.into_iter().zip([None, Some(crate::BackupRecovery::LATEST)]) {
        test.run(Command::MarkAgentLost { id: id.clone() });
        assert_eq!(awaited(&test), None, "a lost machine may come back");
        test.run(Command::Machine(crate::MachineCommand::MarkOff(id)));
        assert_eq!(awaited(&test).as_deref(), expected);
    }
}

#[test]
fn a_checkpoint_is_forgotten_with_the_last_machine_that_had_it_only_if_that_is_off() {
    for is_off in [false, true] {
        let mut test = with_agents(3);
        let checkpoint = key("/train", 1);
        let holders = upload(&mut test, &checkpoint);
        let files = crate::SavedFiles {
            run: base::ids::RunId::lowest(base::ids::JobId::parse("train").unwrap()),
            is_checkpoint: true,
            paths: Vec::new(),
            keep_seconds: 60,
            tasks: Vec::new(),
            generation: 1,
            is_previous: false,
        };
        Arc::make_mut(test.state.store.trees.get_mut(&checkpoint).unwrap()).saved = Some(Arc::new(files));

        for id in holders {
            assert!(test.state.store.trees.contains_key(&checkpoint));
            test.run(Command::MarkAgentLost { id: id.clone() });
            if is_off {
                test.run(Command::Machine(crate::MachineCommand::MarkOff(id.clone())));
            }
            assert_eq!(test.run(Command::ForgetAgent { id }), Outcome::Done);
        }
        assert_eq!(test.state.store.trees.contains_key(&checkpoint), !is_off);
    }
}
