//! `clusterctl deploy` with more than one file.

use serde_json::json;

use crate::test_cluster::CliCluster;

#[test]
fn several_files_are_deployed_together_or_not_at_all() {
    let cluster = CliCluster::new();
    let write = |name: &str, text: &str| {
        let path = cluster.dir.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.display().to_string()
    };
    let app = |id: &str| format!("id: {id}\ncmd: exec sleep 1000\ncpus: 0.1\nmem: 32\n");
    let first = write("first.yaml", &(app("/a") + "dependencies: [/c]\n"));
    for (name, text, reason) in [
        ("invalid.yaml", app("/b") + "instances: -1\n", "invalid.yaml: line 5"),
        ("twice.yaml", app("a"), "/a is also defined in"),
        ("group.yaml", "id: /g\napps: []\n".to_owned(), "/g is a group"),
        ("job.yaml", "id: j\nrun: {cmd: date}\n".to_owned(), "is a job"),
        ("compose.yaml", "services: {web: {image: nginx}}\n".to_owned(), "Docker Compose"),
    ] {
        let other = write(name, &text);
        for files in [["deploy", &first, &other], ["deploy", &other, &first]] {
            cluster.run(&files, "").expect_exit(1, &[], &[name, reason]);
        }
    }
    let list = write("list.yaml", &format!("{}---\n{}", app("/b"), app("/c")));
    cluster.run(&["deploy", &first, &list, "--plan"], "").expect_exit(0, &["/a is new", "/c is new"], &[]);
    assert_eq!(cluster.run(&["apps", "-o", "json"], "").json(), json!([]));

    cluster.run(&["deploy", &first, &list], "").expect_exit(0, &[], &[]);
    cluster.run(&["scale", "/b", "2"], "").expect_exit(0, &[], &[]);
    cluster.run(&["deploy", &first, "-", &list], &app("/d")).expect_exit(0, &[], &[]);
    assert_eq!(["/a", "/b", "/c", "/d"].map(|app| cluster.tasks(app).len()), [1, 2, 1, 1]);
}
