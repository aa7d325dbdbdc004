//! Tests of `files`, and of how definitions get their pushed images.

use gantry_spec::app::{self, AppUpdate, DocumentContext, PackedApp};
use gantry_spec::features::Features;
use gantry_spec::{App, RunId, TreeId, job, pod};
use serde_json::{Value, json};

/// A cluster to which the image `web` was pushed as this tree.
struct WithImage(Features, TreeId);

impl DocumentContext for WithImage {
    fn features(&self) -> &Features {
        &self.0
    }

    fn pushed_image(&self, _id: &str, name: &str) -> Option<TreeId> {
        (name == "web").then_some(self.1)
    }
}

fn pushed(byte: u8) -> WithImage {
    WithImage(Features::default(), TreeId([byte; 32]))
}

fn files(target: &str) -> Value {
    json!([{"target": target, "tree": TreeId([7; 32])}])
}

fn web() -> Value {
    json!({"id": "/web", "container": {"docker": {"image": "web"}}, "files": files("/etc/web.conf")})
}

#[test]
fn files_and_pushed_images_are_stored_read_back_and_hidden_from_marathons_clients() {
    let app = app::create(&web(), &pushed(1)).unwrap();
    assert_eq!(app.trees().collect::<Vec<_>>(), [TreeId([7; 32]), TreeId([1; 32])]);
    assert_eq!(*PackedApp::of(&app).unpack(), app);
    assert!(app::unknown_fields(&json!(app)).is_empty());
    assert_eq!(app::create(&json!(app), &pushed(1)).unwrap(), app);
    assert!(app.without_extensions().trees().next().is_none());
}

#[test]
fn a_new_push_is_taken_by_a_definition_or_a_change_but_not_by_scaling() {
    let app = app::create(&web(), &pushed(1)).unwrap();
    let updated = |document: Value| match app::update(&app, &document, &pushed(2)).unwrap() {
        AppUpdate::Define(app) => app.pushed_image(),
        AppUpdate::Rollback(_) => None,
    };
    assert_eq!(updated(json!({"instances": 3})), Some(TreeId([1; 32])));
    assert_eq!(updated(json!({"mem": 64})), Some(TreeId([2; 32])));
    assert_eq!(app::create(&json!(app), &pushed(2)).unwrap().pushed_image(), Some(TreeId([2; 32])));
}

#[test]
fn entries_that_no_task_could_get_are_rejected() {
    let source = json!([{"source": "a", "target": "a"}]);
    for (files, path) in [
        (files("/etc/a"), "/files(0)/target"),
        (files("a/../../b"), "/files(0)/target"),
        (files("./stdout"), "/files(0)/target"),
        (json!([files("a")[0], files("./a/")[0]]), "/files(1)/target"),
        (source, "/files(0)/source"),
        (json!([{"target": "a"}]), "/files(0)/source"),
    ] {
        let of_app = app::create(&json!({"id": "/a", "cmd": "true", "files": files}), &pushed(1));
        assert_eq!(of_app.unwrap_err().list[0].path, path);
        let run = json!({"cmd": "true", "cpus": 1, "mem": 32, "disk": 0, "files": files});
        assert_eq!(
            job::create(&json!({"id": "a", "run": run})).unwrap_err().list[0].path,
            format!("/run{path}")
        );
    }
}

#[test]
fn each_container_gets_its_own_files_and_image() {
    let trees = |app: &App| -> Vec<(usize, bool)> {
        let definitions = app.template().containers().map(|it| it.definition());
        definitions.map(|it| (it.files.len(), it.pushed_image().is_some())).collect()
    };
    let plain = json!({"name": "b", "resources": {}, "exec": {"command": {"shell": "true"}}});
    let image =
        json!({"name": "a", "resources": {}, "image": {"kind": "DOCKER", "id": "web"}, "files": files("/a")});
    let pod = pod::create(&json!({"id": "/pod", "containers": [image, plain]}), &pushed(1)).unwrap();
    assert_eq!(trees(&pod), [(1, true), (0, false)]);
    assert!(pod::unknown_fields(&pod::document(&pod)).is_empty());

    let run = json!({"cpus": 1, "mem": 32, "disk": 0, "docker": {"image": "web"}, "files": files("."), "sidecars": [plain]});
    let job = job::create(&json!({"id": "a", "run": run})).unwrap();
    let job = job.with_pushed_images(|name| pushed(1).pushed_image("/a", name)).unwrap();
    assert_eq!(trees(&job.definition(&RunId::lowest(job.id.clone()))), [(1, true), (0, false)]);
}
