//! Containers that are one of several in their task: their labels, their entrypoint, and the network namespace that they share.
//!
//! A namespace loses its addresses when the container that has created it ends, so a further container holds it. A machine may reach
//! no registry with an image for that. So the holder has the image of another container, and runs a program that only waits. The
//! agent writes this program itself: its own file is large, may be linked dynamically, and may be where the Engine cannot see it.

use std::io;
use std::path::{Path, PathBuf};

use bollard::models::{ContainerCreateBody, HealthConfig};
use spec::app::MESOS_TASK_LABEL;

use super::create::{SANDBOX, container_name, host};
use crate::sandbox::ConfinedDir;
use crate::task::{LaunchSpec, RuntimeError};

/// Label with the name that the definition gives a container.
const NAME_LABEL: &str = "gantry.container";
/// That label of the holder. No definition can have this name.
const HOLDER_NAME: &str = "_network";
/// The holder's program in its sandbox.
const PAUSE_FILE: &str = ".pause";

/// Completes the request for a container, if it is one of several.
pub(super) fn apply(launch: &LaunchSpec, body: &mut ContainerCreateBody) {
    let Some(part) = &launch.part else { return };
    let name = if launch.holds_network() { HOLDER_NAME } else { &part.name };
    let labels = body.labels.get_or_insert_default();
    labels.insert(NAME_LABEL.to_owned(), name.to_owned());
    labels.insert(MESOS_TASK_LABEL.to_owned(), launch.task.with_container_name(name));
    if launch.holds_network() {
        (body.entrypoint, body.cmd) = (Some(vec![format!("{SANDBOX}/{PAUSE_FILE}")]), None);
        body.healthcheck = Some(HealthConfig { test: Some(vec!["NONE".to_owned()]), ..Default::default() });
        // The first process of a container gets no other signal unless it handles it.
        body.stop_signal = Some("SIGKILL".to_owned());
        return;
    }
    if part.overrides_entrypoint && body.entrypoint.is_none() {
        // With an entrypoint in the request, the Engine does not add the command of the image.
        body.entrypoint = body.cmd.take();
    }
    if let Some(holder) = &part.network_holder {
        join_namespace(&container_name(holder), body);
    }
}

/// Puts a container into the network namespace of another.
pub(super) fn join_namespace(holder: &str, body: &mut ContainerCreateBody) {
    // The Engine refuses all this from a container that joins another. It gets the holder's name, `hosts` and `resolv.conf`.
    (body.hostname, body.exposed_ports, body.networking_config) = (None, None, None);
    let host = host(body);
    (host.port_bindings, host.publish_all_ports, host.links, host.extra_hosts) = (None, None, None, None);
    (host.dns, host.dns_search, host.dns_options) = (None, None, None);
    host.network_mode = Some(format!("container:{holder}"));
}

/// Writes the holder's program into its sandbox.
pub(super) async fn write_pause_program(sandbox: PathBuf) -> Result<(), RuntimeError> {
    let architecture = std::env::consts::ARCH;
    let program = pause_program(architecture).ok_or_else(|| {
        RuntimeError::Failed(format!(
            "on {architecture}, several containers can only share the network of the host"
        ))
    })?;
    let write =
        move || ConfinedDir::open(&sandbox)?.write_atomic(Path::new(PAUSE_FILE), 0o755, &program).map(drop);
    let written =
        system::tasks::spawn_blocking(write).await.unwrap_or_else(|error| Err(io::Error::other(error)));
    written.map_err(|error| RuntimeError::of_io(&error, format!("preparing the network failed: {error}")))
}

/// Returns an executable that sleeps until it is killed, with the fields of elf(5); `None` for an unknown architecture.
fn pause_program(architecture: &str) -> Option<Vec<u8>> {
    const HEADER_BYTES: u16 = 64;
    const SEGMENT_HEADER_BYTES: u16 = 56;
    const ADDRESS: u64 = 0x40_0000;
    let (machine, code): (u16, Vec<u8>) = match architecture {
        // mov eax, 34 (pause); syscall; jmp to the beginning
        "x86_64" => (62, vec![0xb8, 34, 0, 0, 0, 0x0f, 0x05, 0xeb, 0xf7]),
        // mov x0 to x3, 0; mov x8, 73 (ppoll); svc 0; b to the beginning
        "aarch64" => {
            let code =
                [0xd280_0000, 0xd280_0001, 0xd280_0002, 0xd280_0003, 0xd280_0928, 0xd400_0001, 0x17ff_fffa];
            (183, code.into_iter().flat_map(u32::to_le_bytes).collect())
        }
        _ => return None,
    };
    let start = u64::from(HEADER_BYTES + SEGMENT_HEADER_BYTES);
    let size = start + code.len() as u64;
    // 64 bits, little-endian, version 1.
    let mut file = b"\x7fELF\x02\x01\x01\0\0\0\0\0\0\0\0\0".to_vec();
    // e_type (executable), e_machine; e_version; e_entry, e_phoff, e_shoff; e_flags; e_ehsize, e_phentsize, e_phnum, no sections.
    file.extend([2, machine].into_iter().flat_map(u16::to_le_bytes));
    file.extend(1_u32.to_le_bytes());
    file.extend([ADDRESS + start, HEADER_BYTES.into(), 0].into_iter().flat_map(u64::to_le_bytes));
    file.extend(0_u32.to_le_bytes());
    file.extend([HEADER_BYTES, SEGMENT_HEADER_BYTES, 1, 0, 0, 0].into_iter().flat_map(u16::to_le_bytes));
    // p_type (load), p_flags (read, execute); p_offset, p_vaddr, p_paddr, p_filesz, p_memsz, p_align (the largest page).
    file.extend([1, 5].into_iter().flat_map(u32::to_le_bytes));
    file.extend([0, ADDRESS, ADDRESS, size, size, 1 << 16].into_iter().flat_map(u64::to_le_bytes));
    file.extend(code);
    Some(file)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use base::ids::TaskId;
    use serde_json::{Value, json};

    use super::*;
    use crate::core::LaunchRequest;
    use crate::launch::environment::tests::app;
    use crate::launch::parts::describe;
    use crate::runtimes::docker::create::create_body;
    use crate::runtimes::docker::create::tests::launch;
    use crate::sandbox::Sandboxes;

    /// Returns the request for one container of a pod.
    fn body(mode: &str, number: u8) -> Value {
        let container = |name: &str, exec: Value, mounts: Value| {
            let image = json!({"id": format!("image-{name}")});
            json!({"name": name, "image": image, "exec": exec, "volumeMounts": mounts})
        };
        let mount =
            |path: &str, is_read_only| json!([{"name": "conf", "mountPath": path, "readOnly": is_read_only}]);
        let argv = |overrides| json!({"command": {"argv": ["a", "b"]}, "overrideEntrypoint": overrides});
        let mapping =
            json!({"containerPort": 80, "hostPort": 0, "servicePort": 0, "protocol": "tcp", "labels": {}});
        let instance = Arc::new(app(json!({
            "networks": [{"mode": mode}],
            "container": {"type": "MESOS", "volumes": [], "portMappings": [mapping]},
            "pod": {
                "volumes": [{"name": "conf"}],
                "initContainers": [container("init", json!({"command": {"shell": "true"}}), mount("out", false))],
                "containers": [container("web", argv(true), mount("/etc/web", true)), container("log", argv(false), json!([]))],
            },
        })));
        let plain = launch(json!({}));
        let task = plain.task.of_container(number);
        let app = Arc::new(instance.template().container(number).unwrap().definition().into_owned());
        let request = LaunchRequest {
            task: task.clone(),
            runtime: app.runtime(),
            app: app.clone(),
            host_ports: plain.host_ports.clone(),
            rights: None,
            identity: None,
            peers: None,
            devices: Vec::new(),
            volumes: None,
            has_data: false,
            shared_volumes: Vec::new(),
            image: None,
            instance: Some(instance),
        };
        let dir = tempfile::tempdir().unwrap();
        let mut part = describe(&request, &Sandboxes::open(dir.path()).unwrap()).unwrap();
        assert!(part.volumes.ends_with(plain.task.to_string()), "the volumes belong to the whole task");
        part.volumes = "/whole".into();
        let launch = LaunchSpec { task, app, part: Some(part), ..plain };
        serde_json::to_value(create_body(&launch, "owner", &["127.0.0.1".parse().unwrap()]).unwrap()).unwrap()
    }

    #[test]
    fn the_holder_has_the_ports_and_resolvers_and_the_others_join_it() {
        let holder = body("container/bridge", TaskId::CONTAINER_MAX);
        let host = &holder["HostConfig"];
        assert_eq!(
            (&holder["Image"], &holder["Entrypoint"]),
            (&json!("image-web"), &json!(["/mnt/mesos/sandbox/.pause"]))
        );
        assert_eq!((&host["NetworkMode"], &host["Dns"]), (&json!("bridge"), &json!(["172.17.0.1"])));
        assert_eq!(host["PortBindings"]["80/tcp"][0]["HostPort"], "31000");
        assert_eq!(host["Binds"], json!(["/data/sandboxes/x:/mnt/mesos/sandbox:rw"]));
        assert_eq!(holder["Labels"][NAME_LABEL], HOLDER_NAME);
        let name = container_name(&launch(json!({})).task.of_container(TaskId::CONTAINER_MAX));
        for number in 1..=3 {
            let joined = body("container/bridge", number);
            let host = &joined["HostConfig"];
            assert_eq!(host["NetworkMode"], format!("container:{name}"));
            assert_eq!([&joined["ExposedPorts"], &host["PortBindings"], &host["Dns"]], [&Value::Null; 3]);
            assert_eq!(body("host", number)["HostConfig"]["NetworkMode"], "host");
        }
    }

    #[test]
    fn a_container_has_its_name_its_command_and_its_ephemeral_volumes() {
        for (number, name, entrypoint, cmd, bind) in [
            (
                1,
                "init",
                json!(["/bin/sh"]),
                json!(["-c", "true"]),
                json!("/whole/conf:/mnt/mesos/sandbox/out:rw"),
            ),
            (2, "web", json!(["a", "b"]), Value::Null, json!("/whole/conf:/etc/web:ro")),
            (3, "log", Value::Null, json!(["a", "b"]), Value::Null),
        ] {
            let body = body("host", number);
            assert_eq!(
                [&body["Entrypoint"], &body["Cmd"], &body["HostConfig"]["Binds"][1]],
                [&entrypoint, &cmd, &bind]
            );
            assert_eq!(body["Labels"][NAME_LABEL], name);
            assert!(body["Labels"][MESOS_TASK_LABEL].as_str().unwrap().ends_with(&format!(".{name}.1")));
        }
    }

    #[tokio::test]
    async fn the_program_of_the_holder_sleeps() {
        let sandbox = tempfile::tempdir().unwrap();
        write_pause_program(sandbox.path().to_owned()).await.unwrap();
        let mut command = tokio::process::Command::new(sandbox.path().join(PAUSE_FILE));
        let mut child = command.kill_on_drop(true).spawn().unwrap();
        let stat = format!("/proc/{}/stat", child.id().unwrap());
        while !std::fs::read_to_string(&stat).unwrap().contains("(.pause) S") {
            assert_eq!(child.try_wait().unwrap(), None);
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}
