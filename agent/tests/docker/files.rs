//! Tests of what the Engine does with files for the agent: it fills new volumes, and deletes what containers have written.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};

use gantry_agent::runtime::Runtime;
use gantry_agent::runtime::docker::remove_by_engine;
use serde_json::json;

use crate::common::{self, silent, task};
use crate::docker::fixture::{Fixture, Image, container, create_image};

#[tokio::test]
async fn a_new_volume_gets_the_files_owner_and_mode_that_the_image_has_there() {
    let fixture = Fixture::new().await;
    let mut tar = tar::Builder::new(Vec::new());
    tar.sparse(false);
    tar.append_path_with_name(common::this_program(), "workload").unwrap();
    for (path, kind) in [("db/", tar::EntryType::Directory), ("db/schema", tar::EntryType::Regular)] {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(kind);
        header.set_mode(0o750);
        header.set_uid(999);
        header.set_gid(998);
        header.set_size(0);
        tar.append_data(&mut header, path, std::io::empty()).unwrap();
    }
    let image = Image { name: create_image(tar.into_inner().unwrap()).await };
    for (path, has_data, is_filled) in [("/db", false, true), ("/db", true, false), ("/other", false, false)]
    {
        let mut container = container(&image.name, json!({}));
        container["volumes"] = json!([
            {"containerPath": "data", "mode": "RW", "persistent": {"size": 10}},
            {"containerPath": path, "hostPath": "data", "mode": "RW"},
        ]);
        let task = task("volume");
        let mut launch =
            fixture.workload(&task, &format!("write {path}/own x"), json!({"container": container}));
        (launch.volumes, launch.has_data) = (launch.sandbox.with_added_extension("volumes"), has_data);
        let volume = launch.volumes.join("data");
        fs::create_dir_all(&volume).unwrap();
        fs::set_permissions(&volume, fs::Permissions::from_mode(0o777)).unwrap();
        fixture.docker.start(&launch, silent()).await.unwrap();
        assert_eq!(fixture.docker.wait(&task).await.unwrap().code, Some(0));
        fixture.docker.remove(&task).await.unwrap();
        let found = fs::metadata(&volume).unwrap();
        let expected = if is_filled { (999, 998, 0o750) } else { (0, 0, 0o777) };
        assert_eq!((found.uid(), found.gid(), found.mode() & 0o777), expected, "{path} {has_data}");
        assert_eq!(["schema", "own"].map(|file| volume.join(file).exists()), [is_filled, true]);
    }
    assert_eq!(fixture.docker.list().await.unwrap(), []);
}

#[tokio::test]
async fn the_engine_removes_a_directory_and_nothing_beside_it() {
    let parent = tempfile::tempdir().unwrap();
    let [removed, kept] = ["removed".repeat(20), "kept".to_owned()].map(|name| parent.path().join(name));
    for dir in [&removed, &kept] {
        fs::create_dir_all(dir.join("a/b")).unwrap();
    }
    symlink("../kept", removed.join("link")).unwrap();
    remove_by_engine(None, &removed).await.unwrap();
    assert!(!removed.exists() && kept.join("a/b").exists());
}
