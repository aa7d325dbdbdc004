//! What tasks write outside their volumes, and what `clusterctl dev` keeps, with Redis in a real container.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use gantry_tests::{TestImage, in_namespace, start_engine};
use harness::{Daemon, DevCluster, DevOptions, RestClient, docker, packages, programs_dir, wait_until};
use serde_json::{Value, json};

/// Runs a command, and returns whether it has succeeded and all that it has printed, in one line.
fn outcome(command: &mut Command) -> anyhow::Result<(bool, String)> {
    let output = command.output()?;
    let printed = String::from_utf8([output.stdout, output.stderr].concat())?;
    Ok((output.status.success(), printed.split_whitespace().collect::<Vec<_>>().join(" ")))
}

fn succeeding(command: &mut Command) -> anyhow::Result<String> {
    let (is_ok, printed) = outcome(command)?;
    ensure!(is_ok, "{command:?}: {printed}");
    Ok(printed)
}

fn install_redis() -> anyhow::Result<()> {
    packages::ensure_programs(&[("redis-check-rdb", "redis-tools")])
}

/// Builds an image like Redis's own, whose `VOLUME` comes with a file.
fn redis_image(scratch: &Path, name: &str) -> anyhow::Result<[TestImage; 2]> {
    let [image, base] = [name.to_owned(), format!("{name}-base")].map(|name| TestImage::named(&name));
    let which = |name| docker::which(name).context(name);
    // Under this name the checker is the server, whose own package would start a service.
    let server = scratch.join("redis-server");
    fs::copy(which("redis-check-rdb")?, &server)?;
    docker::create_image_of_programs(&base.0, &[server, which("redis-cli")?, which("sh")?, which("sleep")?])?;
    let context = scratch.join("image");
    fs::create_dir(&context)?;
    fs::write(context.join("seed"), "of the image")?;
    let steps = "COPY seed /data/\nVOLUME /data\nWORKDIR /data\nCMD [\"redis-server\"]";
    fs::write(context.join("Dockerfile"), format!("FROM {}\n{steps}\n", base.0))?;
    succeeding(Command::new("docker").args(["build", "--tag", &image.0]).arg(context))?;
    Ok([image, base])
}

struct Site {
    cluster: DevCluster,
    images: [TestImage; 2],
    scratch: tempfile::TempDir,
}

impl Site {
    fn start(name: &str) -> anyhow::Result<Self> {
        install_redis()?;
        let scratch = tempfile::tempdir()?;
        let images = redis_image(scratch.path(), name)?;
        let options = DevOptions { runtime: "docker", ..DevOptions::default() };
        Ok(Self { cluster: DevCluster::start(&programs_dir()?, scratch.path(), &options)?, images, scratch })
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = self.cluster.clusterctl(args);
        command.current_dir(self.scratch.path());
        command
    }

    fn run(&self, line: &str) -> anyhow::Result<String> {
        succeeding(&mut self.command(&line.split(' ').collect::<Vec<_>>()))
    }

    /// Writes `app.json`, with these fields beside the usual ones.
    fn define(&self, mut app: Value) -> anyhow::Result<()> {
        app["cpus"] = json!(0.1);
        app["container"] = json!({"docker": {"image": self.images[0].0}});
        app["networks"] = json!([{"mode": "container/bridge"}]);
        app["upgradeStrategy"] = json!({"minHealthySeconds": 0});
        Ok(fs::write(self.scratch.path().join("app.json"), app.to_string())?)
    }

    /// Waits until this many copies are set aside, and returns them.
    fn copies(&self, count: usize) -> anyhow::Result<Vec<Value>> {
        wait_until("the copies", || {
            let copies =
                self.cluster.get("/v1/volume-copies")?["copies"].as_array().cloned().unwrap_or_default();
            ensure!(copies.len() == count, "{copies:?}");
            Ok(copies)
        })
    }

    /// Returns the content of all files of a copy.
    fn content(&self, copy: &Value) -> anyhow::Result<String> {
        let id = copy["id"].as_str().context("no id")?;
        self.run(&format!("volumes backup {id} {id}.tar"))?;
        succeeding(Command::new("tar").args(["-xOf", &format!("{id}.tar")]).current_dir(self.scratch.path()))
    }
}

#[test]
fn redis_without_a_volume_gets_its_keys_back_by_the_advice_and_keeps_them_from_then_on() -> anyhow::Result<()>
{
    let site = Site::start("keys")?;
    let redis = |words: &str| wait_until("Redis", || site.run(&format!("exec /redis -- redis-cli {words}")));
    site.define(json!({"id": "/redis", "mem": 64}))?;
    assert!(!site.run("deploy app.json")?.contains("VOLUME"));
    redis("set order 17")?;

    site.define(json!({"id": "/redis", "mem": 96}))?;
    let plan = site.run("deploy app.json --plan")?;
    assert!(plan.contains("VOLUME /data") && plan.contains("set aside"), "{plan}");
    site.run("deploy app.json")?;
    assert!(site.copies(1)?[0]["expiresAt"].is_string());
    let status = site.run("status")?;
    let advice = status.split_once("`clusterctl volumes use ").context(status.clone())?.1;
    site.run(&format!("volumes use {}", advice.split('`').next().unwrap_or_default()))?;
    assert_eq!(redis("get order")?, "17");

    // The file lacks the volume.
    let (is_ok, refusal) = outcome(&mut site.command(&["deploy", "app.json"]))?;
    assert!(!is_ok && refusal.contains("would start with an empty /data"), "{refusal}");
    let mounts = refusal.split_once("`\"sharedVolumes\": ").context(refusal.clone())?.1;
    let mounts: Value = serde_json::from_str(mounts.split('`').next().unwrap_or_default())?;
    site.define(json!({"id": "/redis", "mem": 128, "sharedVolumes": mounts}))?;
    site.run("deploy app.json")?;
    assert_eq!(redis("get order")?, "17");

    site.define(json!({"id": "/redis", "mem": 128}))?;
    site.run("deploy app.json --override-protection")?;
    assert_eq!(redis("exists order")?, "0");
    Ok(())
}

#[test]
fn a_run_a_pod_and_changed_files_leave_copies_only_of_what_they_have_written() -> anyhow::Result<()> {
    let site = Site::start("writers")?;
    let image = site.images[0].0.as_str();
    for script in ["true", "echo ' and of a run' >>/data/seed"] {
        succeeding(&mut site.command(&["run", "--cpus=0.1", "--image", image, "--", "sh", "-c", script]))?;
    }
    assert_eq!(site.content(&site.copies(1)?[0])?, "of the image and of a run");
    assert!(!site.run("status")?.contains("copy-"));

    let script = |path: &str| format!("trap 'echo saved >{path}; exit' TERM; sleep 1000 & wait");
    let files = json!([{"content": "first", "target": "/data/conf"}]);
    site.define(json!({"id": "/files", "mem": 32, "cmd": script("/data/conf"), "files": files}))?;
    site.run("deploy app.json")?;
    let pod = json!({"id": "/pod", "containers": [{"name": "db", "resources": {"cpus": 0.1, "mem": 32},
        "image": {"kind": "DOCKER", "id": image}, "exec": {"command": {"shell": script("/data/seed")}}}]});
    site.cluster.request_ok("POST", "/v2/pods", &pod)?;
    wait_until("the pod", || site.run("exec /pod -- sh -c true"))?;
    site.run("scale /files 0")?;
    site.run("remove /pod --force")?;
    let copies = site.copies(3)?;
    for (owner, path) in [("/files", "/data/conf"), ("/pod", "/data")] {
        let copy = copies.iter().find(|copy| copy["owner"] == owner).context(owner)?;
        assert_eq!(copy["paths"], json!([path]));
        assert_eq!(site.content(copy)?, "saved");
    }
    Ok(())
}

#[test]
fn the_next_dev_continues_with_what_a_project_has_written() -> anyhow::Result<()> {
    install_redis()?;
    in_namespace(|scratch| {
        let _engine = start_engine(scratch)?;
        let [image, _base] = redis_image(scratch, "quick-start")?;
        fs::create_dir_all(scratch.join("files"))?;
        let text = format!(
            "name: shop\nservices: {{db: {{image: '{}', volumes: ['db:/data', './files:/files']}}}}\nvolumes: {{db: }}",
            image.0
        );
        fs::write(scratch.join("compose.yaml"), text)?;
        let program = programs_dir()?.join("clusterctl");
        let clusterctl = |args: &[&str]| {
            let mut command = Command::new(&program);
            command.args(args).current_dir(scratch).env("HOME", scratch).env("TMPDIR", scratch);
            command
        };
        let in_db = |script: &str| {
            wait_until("Redis", || {
                succeeding(&mut clusterctl(&["exec", "/shop/db", "--", "sh", "-c", script]))
            })
        };

        let mut said = String::new();
        for (script, expected) in [
            ("echo receipt >/files/new; redis-cli set order 17", "OK"),
            ("read line </files/new; echo $line; redis-cli get order", "receipt 17"),
        ] {
            let mut dev = Daemon::start(&mut clusterctl(&["dev"]), &scratch.join("dev.log"))?;
            dev.wait_until("the cluster", || succeeding(&mut clusterctl(&["agents"])).map(drop))?;
            wait_until("the project", || succeeding(&mut clusterctl(&["compose", "up"])))?;
            assert_eq!(in_db(script)?, expected);
            dev.stop()?;
            assert_eq!(succeeding(Command::new("docker").args(["ps", "--all", "--quiet"]))?, "");
            said = fs::read_to_string(scratch.join("dev.log"))?;
        }
        let kept =
            said.rsplit_once("is kept in ").context(said.clone())?.1.split(',').next().unwrap_or_default();
        assert!(Path::new(kept).is_dir() && !said.contains("was killed"), "{said}");
        succeeding(&mut clusterctl(&["dev", "--remove"]))?;
        assert!(!Path::new(kept).exists());
        Ok(())
    })
}
