//! Tests that the tasks of a machine share one copy of read-only files.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use anyhow::Context;
use gantry_tests::in_namespace;
use gantry_tests::machines::SeparateMachines;
use harness::{docker, wait_for};
use serde_json::json;

const IMAGE: &str = "gantry-test/mounted:latest";
const MEBIBYTES: usize = 8;

#[test]
fn processes_and_containers_mount_one_copy_that_they_cannot_change() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut cluster = SeparateMachines::new(scratch)?;
        cluster.start()?;
        let programs = ["sh", "cat", "ls"].map(|name| docker::which(name).context(name));
        docker::create_image_of_programs(IMAGE, &programs.into_iter().collect::<anyhow::Result<Vec<_>>>()?)?;
        fs::create_dir(scratch.join("data"))?;
        let mut content = vec![0; MEBIBYTES << 20];
        fastrand::Rng::with_seed(1).fill(&mut content);
        fs::write(scratch.join("data/large"), content)?;
        fs::write(scratch.join("key"), "private\n")?;
        for (path, mode) in [("data", 0o777), ("data/large", 0o644), ("key", 0o600)] {
            fs::set_permissions(scratch.join(path), PermissionsExt::from_mode(mode))?;
        }

        let script = "cd $MESOS_SANDBOX && ! (echo > data/new) && cat keys/key && ls -i data/large";
        let run = ["run", "--cpus=0.1", "--mem=32", "--instances=4", "--mount=data", "--mount=key:keys/key"];
        let mut inodes = BTreeSet::new();
        for (image, stores_data_only) in [(&[][..], true), (&["--image", IMAGE, "--push"], false)] {
            let said = cluster.run(&[&run[..], image, &["--", "sh", "-c", script]].concat())?;
            assert_eq!(
                ["private", "Read-only file system"].map(|text| said.matches(text).count()),
                [4; 2],
                "{said}"
            );
            inodes.extend(said.lines().filter_map(|line| {
                line.strip_suffix(" data/large")?.rsplit(' ').next()?.parse::<u64>().ok()
            }));
            for machine in cluster.machines.iter().filter(|_| stores_data_only) {
                wait_for("one copy on the disk", || {
                    let used = Command::new("du")
                        .args(["-cm", "store", "sandboxes", "private-sandboxes"])
                        .current_dir(machine.disk.join("agent"))
                        .output()?;
                    let total = String::from_utf8(used.stdout)?
                        .split_whitespace()
                        .nth_back(1)
                        .context("no total")?
                        .parse::<usize>()?;
                    Ok(total <= MEBIBYTES + 1)
                })?;
            }
        }
        assert!((1..=cluster.machines.len()).contains(&inodes.len()), "{inodes:?}");

        // Entries within each other are merged in the sandbox, and writable ones are the task's own.
        let files = json!([
            {"source": "data", "target": "mounted", "readOnly": true},
            {"source": "data", "target": "own"},
            {"source": "data", "target": "merged", "readOnly": true},
            {"source": "key", "target": "merged/key", "readOnly": true},
        ]);
        let app = json!({"id": "/web", "cmd": "exec sleep 1000", "cpus": 0.1, "mem": 32, "user": "nobody", "files": files,
            "upgradeStrategy": {"minHealthySeconds": 0}});
        fs::write(scratch.join("web.json"), app.to_string())?;
        cluster.run(&["deploy", "web.json"])?;
        let script = "cmp own/large mounted/large && echo > own/large && cmp merged/large mounted/large && cat merged/key";
        assert_eq!(cluster.run(&["exec", "/web", "--", "sh", "-c", script])?, "private\n");
        cluster.run(&["cp", "/web:mounted/large", "fetched"])?;
        assert!(fs::read(scratch.join("fetched"))? == fs::read(scratch.join("data/large"))?);
        Ok(())
    })
}
