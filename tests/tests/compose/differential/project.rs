//! Rewrites a project so that each service is a stand-in, and nothing of the test's host is mounted.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use harness::cargo::{output_of, run_command};
use serde_json::{Value, json};

use crate::compose::reference;

pub const IMAGE: &str = "gantry-test/stand-in";
/// The label of a container that names its service.
pub const LABEL: &str = "stand-in";
/// A `VOLUME` of the image, and an ordinary directory of it.
pub const IMAGE_PATHS: [&str; 2] = ["/image-volume", "/image-files"];
/// Where each machine has the absolute paths that projects mount.
pub const HOST_ROOT: &str = "/srv";
/// The variable whose value every service has.
pub const VARIABLE: &str = "STAND_IN_RELEASE";
/// The profile of the service that a change adds.
pub const ADDED: &str = "added";
/// The first of the ports on which the services call each other.
const FIRST_PORT: u16 = 17000;

pub struct StandInProject {
    pub name: String,
    /// Has `compose.yaml` and the files that it mounts.
    pub directory: PathBuf,
    pub config: Value,
    /// The paths that each service marks.
    pub paths: BTreeMap<String, Vec<String>>,
    /// The targets of the single files that keep what is written to them.
    pub kept_files: BTreeSet<String>,
    /// Every name of every service, with its port.
    pub addresses: BTreeSet<String>,
    /// The published TCP ports.
    pub published: BTreeSet<String>,
}

impl StandInProject {
    /// Copies the project `name` of a folder to `directory`, and rewrites it there.
    pub fn new(folder: &Path, name: &str, directory: PathBuf) -> anyhow::Result<Self> {
        run_command(
            Command::new("cp").args(["-rH", "--no-preserve=mode"]).arg(folder.join(name)).arg(&directory),
        )?;
        for row in rows(&folder.join("binds.tsv"), name) {
            match row["kind"].as_str() {
                "file" => create_file(&directory.join(&row["source"]))?,
                "directory" => create_file(&directory.join(&row["source"]).join(".mark-checkout"))?,
                _ => {}
            }
        }
        let mut compose = reference::compose()?;
        compose.current_dir(&directory).env_clear().env("HOME", "/home/user").env("PWD", &directory);
        for row in rows(&folder.join("index.tsv"), name) {
            compose.args(row["files"].split(' ').flat_map(|file| ["-f", file]));
        }
        let config = output_of(compose.args(["-p", name, "config", "--format", "json"]))?;
        let config = serde_json::from_str(&config.replace(&*directory.to_string_lossy(), "."))?;
        let mut project = Self {
            name: name.to_owned(),
            directory,
            config,
            paths: BTreeMap::new(),
            kept_files: BTreeSet::new(),
            addresses: BTreeSet::new(),
            published: BTreeSet::new(),
        };
        project.config["services"][ADDED] = json!({"restart": "always", "networks": {"default": null}});
        if project.config["networks"]["default"].is_null() {
            project.config["networks"]["default"] = json!({});
        }
        let mut config = project.config.clone();
        for (port, (name, service)) in (FIRST_PORT..).zip(entries_mut(&mut config, "services")) {
            project.confine(name, service);
            project.replace_program(name, service, port);
        }
        config["services"][ADDED]["profiles"] = json!([ADDED]);
        project.replace_outside_resources(&mut config)?;
        // Swarm's default, which Gantry applies to its files and Compose does not.
        let is_of_swarm = |(key, _): (&String, _)| {
            ["mode", "labels", "endpoint_mode", "update_config", "rollback_config"].contains(&key.as_str())
        };
        if entries(&config["services"]).flat_map(|(_, service)| entries(&service["deploy"])).any(is_of_swarm)
        {
            for (_, service) in entries_mut(&mut config, "services") {
                if service["restart"].is_null() && service["command"][0] == "serve" {
                    service["restart"] = "always".into();
                }
            }
        }
        fs::write(project.directory.join("compose.yaml"), serde_json::to_string_pretty(&config)?)?;
        Ok(Self { config, ..project })
    }

    /// Takes away what a service needs of particular machines.
    fn confine(&mut self, name: &str, service: &mut Value) {
        let paths = self.paths.entry(name.to_owned()).or_insert(IMAGE_PATHS.map(str::to_owned).into());
        let can_keep = service["deploy"]["mode"] != "global" && service["deploy"]["placement"].is_null();
        let is_root = service["user"].is_null();
        for mount in items_mut(service, "volumes") {
            let local = self.directory.join(text(&mount["source"]));
            if mount["type"] == "bind" && local.starts_with(&self.directory) && local.is_file() {
                // As `up` advises once a task has written to it.
                if mount["read_only"] != true {
                    mount["x-persistent"] = can_keep.into();
                    self.kept_files.extend(can_keep.then(|| text(&mount["target"])));
                }
                if is_root && local.extension().is_some_and(|ending| ending == "key" || ending == "pem") {
                    std::os::unix::fs::chown(&local, Some(999), Some(999)).unwrap();
                    fs::set_permissions(&local, std::os::unix::fs::PermissionsExt::from_mode(0o640)).unwrap();
                }
            }
            // Docker has a file there, and a missing source becomes a directory.
            if ["/etc/hostname", "/etc/hosts"].contains(&&*text(&mount["target"])) {
                mount["target"] = format!("/host{}", text(&mount["target"])).into();
            }
            paths.push(text(&mount["target"]));
            let source = text(&mount["source"]);
            if mount["type"] == "bind" && source.starts_with('/') {
                // Sockets and what a service only reads are the machine's own, like all of `/run`.
                let is_system =
                    mount["read_only"] == true && !source.starts_with(HOST_ROOT) || source.ends_with(".sock");
                let root = if is_system { "/run/host" } else { HOST_ROOT };
                mount["source"] = format!("{root}/{}{}", self.name, source.replace("..", "up")).into();
                mount["bind"] = json!({"create_host_path": true});
                paths.pop_if(|_| is_system);
            }
        }
        items_mut(service, "devices").for_each(|device| device["source"] = "/dev/null".into());
        if let Some(deploy) = service.get_mut("deploy") {
            remove(deploy, &["placement"]);
        }
        remove(service, &["ulimits", "pids_limit", "platform", "privileged"]);
    }

    fn replace_program(&mut self, name: &str, service: &mut Value, port: u16) {
        let is_awaited = |condition: &str| {
            entries(&self.config["services"])
                .any(|(_, other)| other["depends_on"][name]["condition"] == condition)
        };
        let mut command = vec!["serve".to_owned(), name.to_owned(), port.to_string()];
        for mapping in items(&service["ports"]).filter(|mapping| mapping["protocol"] == "tcp") {
            command.push(mapping["target"].to_string());
            self.published.extend(mapping["published"].as_str().map(str::to_owned));
        }
        if is_awaited("service_completed_successfully") {
            command = [&["probe".to_owned(), format!("completed.{name}")], &self.paths[name][..]].concat();
        }
        if is_awaited("service_healthy") || service["healthcheck"]["test"].is_array() {
            service["healthcheck"] = json!({"test": ["CMD", "/stand-in"], "interval": "5s"});
        }
        if service["user"].as_str().is_some_and(|user| user.contains(char::is_alphabetic)) {
            service["user"] = if service["user"] == "root" { "0" } else { "1000" }.into();
        }
        let aliases = entries(&service["networks"]).flat_map(|(_, network)| items(&network["aliases"]));
        let names = aliases.chain(service.get("container_name")).map(text).chain([name.to_owned()]);
        self.addresses.extend(names.map(|name| format!("{name}:{port}")));
        remove(service, &["build", "develop", "entrypoint", "profiles", "pull_policy"]);
        service["image"] = IMAGE.into();
        service["command"] = command.into();
        service["stop_grace_period"] = "0s".into();
        service["labels"][LABEL] = name.into();
        service["environment"][VARIABLE] = format!("${VARIABLE}").into();
    }

    /// Replaces Swarm's networks and secrets, and the drivers of volumes, by what plain Docker has.
    fn replace_outside_resources(&self, config: &mut Value) -> anyhow::Result<()> {
        entries_mut(config, "volumes").for_each(|(_, volume)| remove(volume, &["driver", "driver_opts"]));
        for (_, network) in
            entries_mut(config, "networks").filter(|(_, network)| network["driver"] == "overlay")
        {
            remove(network, &["driver", "driver_opts"]);
        }
        for kind in ["secrets", "configs"] {
            for (name, declared) in entries_mut(config, kind) {
                if declared["external"] == true || text(&declared["file"]).starts_with('/') {
                    *declared = json!({"file": format!("./{kind}.{name}")});
                }
                if let Some(file) = declared["file"].as_str() {
                    create_file(&self.directory.join(file))?;
                }
            }
        }
        Ok(())
    }

    pub fn is_global(&self, service: &str) -> bool {
        self.config["services"][service]["deploy"]["mode"] == "global"
    }

    pub fn reads_docker(&self, service: &str) -> bool {
        items(&self.config["services"][service]["volumes"])
            .any(|mount| text(&mount["source"]).ends_with("docker.sock"))
    }

    /// Returns the names of the `volumes` or `networks` that have to exist before `up`.
    pub fn external(&self, kind: &str) -> Vec<String> {
        let external = entries(&self.config[kind]).filter(|(_, declared)| declared["external"] == true);
        external.map(|(_, declared)| text(&declared["name"])).collect()
    }
}

/// Returns a project's rows of an optional table, each by the names of the columns.
fn rows(table: &Path, project: &str) -> Vec<BTreeMap<String, String>> {
    let table = fs::read_to_string(table).unwrap_or_default();
    let mut lines = table.lines().map(|line| line.split('\t').map(str::to_owned));
    let Some(header) = lines.next() else { return Vec::new() };
    let rows = lines.map(|line| BTreeMap::from_iter(header.clone().zip(line)));
    rows.filter(|row| row["name"] == project).collect()
}

fn create_file(path: &Path) -> anyhow::Result<()> {
    if !path.exists() {
        fs::create_dir_all(path.parent().unwrap())?;
        fs::write(path, ".mark-checkout\n")?;
    }
    Ok(())
}

pub fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

pub fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

fn items_mut<'a>(object: &'a mut Value, key: &str) -> impl Iterator<Item = &'a mut Value> {
    object.get_mut(key).and_then(Value::as_array_mut).into_iter().flatten()
}

fn entries_mut<'a>(object: &'a mut Value, key: &str) -> impl Iterator<Item = (&'a String, &'a mut Value)> {
    object.get_mut(key).and_then(Value::as_object_mut).into_iter().flatten()
}

fn remove(object: &mut Value, keys: &[&str]) {
    if let Some(object) = object.as_object_mut() {
        object.retain(|key, _| !keys.contains(&key.as_str()));
    }
}
