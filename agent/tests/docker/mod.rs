//! Tests of the Docker runtime with the Docker Engine of this machine. Without an Engine they fail instead of
//! being skipped, so that the runtime is never untested unnoticed.

mod exec;
mod files;
mod fixture;
mod proxy;

use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::sync::Arc;
use std::time::{Duration, Instant};

use base::ids::TaskId;
use base::time::Timestamp;
use fixture::{Fixture, api, container, create_image};
use futures_util::{StreamExt, TryStreamExt};
use gantry_agent::runtime::docker::{DockerRuntime, container_name, create_body};
use gantry_agent::runtime::{Resolvers, RunStatus, Runtime, RuntimeError, Signal};
use parking_lot::Mutex;
use proxy::Proxy;
use serde_json::json;
use spec::app::TASK_LABEL;
use spec::wire::{LogFile, OpenLog};

use crate::common::{self, launch, log_of, silent, task, text};
use gantry_agent::runtime::{RuntimeAccess, RuntimeImages, RuntimeUsage};

#[tokio::test]
async fn an_exited_task_has_its_status_and_logs() {
    let fixture = Fixture::new().await;
    let docker = &fixture.docker;
    let task = fixture.run("exit", "out one err two env GREETING exit 3", json!({})).await;
    let exit = docker.wait(&task).await.unwrap();
    assert_eq!((exit.code, exit.out_of_memory), (Some(3), false));
    assert_eq!(exit.message, "", "the status says it all");
    assert!(exit.at.is_some());
    assert_eq!(docker.wait(&task).await.unwrap(), exit, "again, at once");

    let read =
        async |file, tail, follow| text(docker.log(&log_of(&task, file, tail, follow)).await.unwrap()).await;
    assert_eq!(read(LogFile::Stdout, None, true).await, "one\nhello\n");
    assert_eq!(read(LogFile::Stderr, None, false).await, "two\n");
    assert_eq!(read(LogFile::Stdout, Some(1), false).await, "hello\n");

    docker.signal(&task, Signal::Kill).await.expect("it has ended: nothing to do");
    docker.signal(&task, Signal::Term).await.expect("it has ended: nothing to do");
    docker.remove(&task).await.unwrap();
    docker.remove(&task).await.expect("there is none: nothing to do");
    assert_eq!(docker.list().await.unwrap(), []);
    assert!(matches!(docker.wait(&task).await, Err(RuntimeError::NotFound)));
    assert!(matches!(docker.signal(&task, Signal::Term).await, Err(RuntimeError::NotFound)));
    assert!(matches!(
        docker.log(&log_of(&task, LogFile::Stdout, None, false)).await,
        Err(RuntimeError::NotFound)
    ));
}

#[tokio::test]
async fn a_log_has_times_and_continues_after_a_position() {
    let fixture = Fixture::new().await;
    let task = fixture.run("times", "out one sleep 2 out two", json!({})).await;
    fixture.docker.wait(&task).await.unwrap();
    let parts = async |request: OpenLog| -> Vec<(u64, String)> {
        let parts: Vec<_> = fixture.docker.log(&request).await.unwrap().collect().await;
        let parts = parts.into_iter().map(|part| part.unwrap());
        parts.map(|part| (part.position, String::from_utf8(part.data.to_vec()).unwrap())).collect()
    };
    let log = OpenLog::new(task, LogFile::Stdout);
    let both = parts(log.clone()).await;
    let [(first, one), (second, two)] = &both[..] else { panic!("{both:?}") };
    assert!(first < second && one == "one\n" && two == "two\n", "{both:?}");
    assert_eq!(parts(OpenLog { after: Some(*first), ..log.clone() }).await, both[1..]);
    let since = Some(Timestamp::from_millis(second / 1_000_000));
    assert_eq!(parts(OpenLog { since, ..log.clone() }).await, both[1..]);
    assert_eq!(parts(OpenLog { since, tail_lines: Some(9), ..log.clone() }).await, both[1..]);
    let timed = parts(OpenLog { has_times: true, ..log }).await;
    assert!(timed[0].1.starts_with("20") && timed[0].1.ends_with("Z one\n"), "{timed:?}");
}

#[tokio::test]
async fn a_shell_command_sees_its_sandbox_and_volumes() {
    let fixture = Fixture::new().await;
    let shared = fixture.directory.path().join("shared");
    let mut container = container(&fixture.image.name, json!({}));
    container["volumes"] = json!([
        {"containerPath": "/in", "hostPath": shared, "mode": "RO"},
        {"containerPath": "out", "hostPath": shared, "mode": "RW"},
        {"containerPath": "/etc/settings", "hostPath": "fetched", "mode": "RO"},
    ]);
    let task = task("shell");
    std::fs::write(fixture.sandbox(&task).join("fetched"), "-and-fetched").unwrap();
    let steps =
        "write /mnt/mesos/sandbox/out/note from-inside cat /in/note cat /etc/settings write /in/note x";
    let fields = json!({"cmd": steps, "container": container});
    let launch = launch(&task, fixture.sandbox(&task), fields);
    fixture.docker.start(&launch, silent()).await.unwrap();
    assert_eq!(fixture.docker.wait(&task).await.unwrap().code, Some(0));
    assert_eq!(std::fs::read_to_string(shared.join("note")).unwrap(), "from-inside");
    let read = async |file| text(fixture.docker.log(&log_of(&task, file, None, false)).await.unwrap()).await;
    assert_eq!(read(LogFile::Stdout).await, "from-inside-and-fetched");
    assert!(read(LogFile::Stderr).await.contains("Read-only"));
}

#[tokio::test]
async fn a_container_of_type_mesos_starts_in_its_sandbox_as_the_user_of_the_machine() {
    let fixture = Fixture::new().await;
    let mut container = container(&fixture.image.name, json!({}));
    container["type"] = json!("MESOS");
    let task = task("mesos");
    let fields = json!({"container": container, "user": "daemon"});
    let launch = fixture.workload(&task, "cat fetched write made-inside x", fields);
    std::fs::write(launch.sandbox.join("fetched"), "an artifact").unwrap();
    std::fs::set_permissions(&launch.sandbox, std::fs::Permissions::from_mode(0o777)).unwrap();
    fixture.docker.start(&launch, silent()).await.unwrap();
    assert_eq!(fixture.docker.wait(&task).await.unwrap().code, Some(0));
    let log = fixture.docker.log(&log_of(&task, LogFile::Stdout, None, false)).await.unwrap();
    assert_eq!(text(log).await, "an artifact");
    let made = std::fs::metadata(launch.sandbox.join("made-inside")).unwrap();
    assert_eq!(made.uid(), 1, "the machine's number of `daemon`, which the image does not know");
}

#[tokio::test]
async fn a_container_can_open_only_the_devices_of_its_task() {
    let fixture = Fixture::new().await;
    // They behave like `/dev/null`.
    let [own, other] = ["own", "other"].map(|name| fixture.directory.path().join(name).display().to_string());
    for node in [&own, &other] {
        let made = std::process::Command::new("mknod").args([node.as_str(), "c", "1", "3"]).status();
        assert!(made.unwrap().success(), "these tests run as root");
    }
    let task = task("device");
    let mut launch =
        fixture.workload(&task, &format!("write {own} x cat {own} out , cat {other}"), json!({}));
    launch.devices = vec![own.into()];
    fixture.docker.start(&launch, silent()).await.unwrap();
    assert_eq!(fixture.docker.wait(&task).await.unwrap().code, Some(0));
    let read = async |file| text(fixture.docker.log(&log_of(&task, file, None, false)).await.unwrap()).await;
    assert_eq!(read(LogFile::Stderr).await, "");
    let output = read(LogFile::Stdout).await;
    assert!(output.starts_with(",\n") && output.contains("No such file"), "{output}");
}

#[tokio::test]
async fn a_task_that_ignores_term_is_killed() {
    let fixture = Fixture::new().await;
    let task = fixture.run("stubborn", "ignore-term out ready sleep 600", json!({})).await;
    let mut log = fixture.docker.log(&log_of(&task, LogFile::Stdout, None, true)).await.unwrap();
    assert_eq!(log.next().await.unwrap().unwrap().data, "ready\n");
    fixture.docker.signal(&task, Signal::Term).await.unwrap();
    let early = tokio::time::timeout(Duration::from_millis(300), fixture.docker.wait(&task)).await;
    assert!(early.is_err(), "it ignores SIGTERM");
    fixture.docker.signal(&task, Signal::Kill).await.unwrap();
    assert_eq!(fixture.docker.wait(&task).await.unwrap().code, Some(137));
    assert!(log.next().await.is_none(), "a followed log ends with the task");
}

#[tokio::test]
async fn the_images_own_stop_signal_is_sent() {
    let fixture = Fixture::new().await;
    let parameters = json!([{"key": "stop-signal", "value": "SIGKILL"}]);
    let container = container(&fixture.image.name, json!({"parameters": parameters}));
    let task = fixture.run("stop", "ignore-term sleep 600", json!({"container": container})).await;
    fixture.docker.signal(&task, Signal::Term).await.unwrap();
    assert_eq!(fixture.docker.wait(&task).await.unwrap().code, Some(137));
}

#[tokio::test]
async fn a_task_above_its_memory_limit_ends_as_out_of_memory() {
    let fixture = Fixture::new().await;
    // Docker does not see why a container is killed in its first moments.
    let task = fixture.run("oom", "sleep 1 allocate-mib 400", json!({"mem": 32, "cpus": 1})).await;
    let exit = fixture.docker.wait(&task).await.unwrap();
    assert!(exit.out_of_memory, "{exit:?}");
    assert_eq!(exit.code, Some(137));
}

#[tokio::test]
async fn a_restarted_agent_finds_its_containers_and_other_agents_do_not() {
    let fixture = Fixture::new().await;
    let running = fixture.run("up", "sleep 600", json!({})).await;
    let ended = fixture.run("down", "exit 7", json!({})).await;
    fixture.docker.wait(&ended).await.unwrap();
    let before = fixture.docker.list().await.unwrap();

    let again = DockerRuntime::connect(None, &fixture.owner).await.unwrap();
    let mut observed = again.list().await.unwrap();
    observed.sort_by_key(|observed| observed.task == ended);
    assert_eq!(observed.len(), 2);
    assert_eq!((&observed[0].task, &observed[0].status), (&running, &RunStatus::Running));
    assert!(observed[0].started_at.is_some() && !observed[0].handle.is_empty());
    assert!(before.iter().any(|container| container.handle == observed[0].handle), "the same container");
    assert!(matches!(&observed[1].status, RunStatus::Exited(exit) if exit.code == Some(7)));
    assert_eq!(again.list().await.unwrap().len(), 2, "from what it remembers");

    let other = DockerRuntime::connect(None, "runtimes-test-other").await.unwrap();
    assert_eq!(other.list().await.unwrap(), []);
}

#[tokio::test]
async fn bridge_networks_publish_ports_and_have_addresses() {
    let fixture = Fixture::new().await;
    let gateway = fixture.docker.bridge_gateway().await.expect("Docker's default bridge");
    let mut container = container(&fixture.image.name, json!({}));
    container["portMappings"] = json!([
        {"containerPort": 8080, "hostPort": 0, "protocol": "udp,tcp", "servicePort": 0},
    ]);
    let task = task("bridge");
    let more = json!({"container": container, "networks": [{"mode": "container/bridge"}]});
    let mut launch = fixture.workload(&task, "cat /etc/resolv.conf sleep 600", more);
    // It is below those that the kernel gives to programs, and no other test uses it.
    let port: u16 = 32_500;
    launch.host_ports = vec![port];
    launch.resolvers =
        Resolvers { host: "127.0.0.9".parse().ok(), bridge: Some(gateway), ..Resolvers::default() };
    let observed = fixture.docker.start(&launch, silent()).await.unwrap();
    assert_eq!(observed.addresses.len(), 1, "{observed:?}");
    assert_ne!(observed.addresses[0], gateway);

    let inspected = api().inspect_container(&container_name(&task), None).await.unwrap();
    let bindings = inspected.host_config.unwrap().port_bindings.unwrap();
    for protocol in ["tcp", "udp"] {
        let bound = bindings[&format!("8080/{protocol}")].as_ref().unwrap();
        let addresses =
            bound.iter().map(|binding| (binding.host_ip.as_deref(), binding.host_port.as_deref()));
        assert_eq!(addresses.collect::<Vec<_>>(), [(Some("127.0.0.1"), Some(port.to_string().as_str()))]);
    }
    let mut log = fixture.docker.log(&log_of(&task, LogFile::Stdout, None, true)).await.unwrap();
    // Newer Engines start the file with comments.
    let first = loop {
        let part = String::from_utf8(log.next().await.unwrap().unwrap().data.to_vec()).unwrap();
        if let Some(line) = part.lines().find(|line| !line.is_empty() && !line.starts_with('#')) {
            break line.to_owned();
        }
    };
    assert_eq!(first, format!("nameserver {gateway}"));
}

#[tokio::test]
async fn host_networks_get_the_hosts_resolver() {
    let fixture = Fixture::new().await;
    let task = task("host");
    let mut launch = fixture.workload(&task, "cat /etc/resolv.conf", json!({}));
    launch.resolvers.host = "127.0.0.9".parse().ok();
    let observed = fixture.docker.start(&launch, silent()).await.unwrap();
    assert_eq!(observed.addresses, Vec::<std::net::IpAddr>::new());
    fixture.docker.wait(&task).await.unwrap();
    let resolv = text(fixture.docker.log(&log_of(&task, LogFile::Stdout, None, false)).await.unwrap()).await;
    assert!(resolv.contains("nameserver 127.0.0.9"), "{resolv}");
}

#[tokio::test]
async fn a_container_in_the_hosts_network_listens_on_no_host_port_of_another_task() {
    let fixture = Fixture::new().await;
    let task = task("listens");
    let steps = "listen 21800 listen 21805 listen 21899 listen 21900 listen 0";
    let mut launch = fixture.workload(&task, steps, json!({}));
    (launch.host_ports, launch.reserved_ports) = (vec![21_805], vec![(21_800, 21_899)]);
    fixture.docker.start(&launch, silent()).await.unwrap();
    fixture.docker.wait(&task).await.unwrap();
    let output = text(fixture.docker.log(&log_of(&task, LogFile::Stdout, None, false)).await.unwrap()).await;
    assert_eq!(output, "refused\nallowed\nrefused\nallowed\nallowed\n");
}

#[tokio::test]
async fn commands_run_in_a_container_and_are_killed_when_abandoned() {
    let fixture = Fixture::new().await;
    let docker = &fixture.docker;
    let task = fixture.run("exec", "sleep 600", json!({})).await;
    assert_eq!(docker.exec(&task, "exit 0").await.unwrap(), (0, String::new()));
    assert_eq!(docker.exec(&task, "out noise exit 5").await.unwrap(), (5, "noise".to_owned()));

    let abandoned = tokio::time::timeout(Duration::from_millis(500), docker.exec(&task, "sleep 300")).await;
    assert!(abandoned.is_err());
    let count = async || {
        let top = api().top_processes(&container_name(&task), None).await.unwrap();
        top.processes.unwrap().len()
    };
    common::eventually("the abandoned command is killed", async || (count().await == 1).then_some(())).await;

    docker.signal(&task, Signal::Kill).await.unwrap();
    docker.wait(&task).await.unwrap();
    assert!(matches!(docker.exec(&task, "exit 0").await, Err(RuntimeError::NotFound)));
}

#[tokio::test]
async fn use_of_cpu_and_memory_is_measured() {
    let fixture = Fixture::new().await;
    let task = fixture.run("burn", "burn", json!({"resourceLimits": {"cpus": 0.5}})).await;
    let measured = common::usage_during(&*fixture.docker, &task, Duration::from_millis(1500)).await;
    assert!((50..=700).contains(&measured.cpus_milli), "about half a core at most: {measured:?}");
    assert!((10_000..64 << 20).contains(&measured.mem_bytes), "{measured:?}");
    assert_eq!(fixture.docker.usage(&[common::task("none")]).await, []);
}

#[tokio::test]
async fn an_image_that_cannot_be_pulled_is_an_error() {
    let fixture = Fixture::new().await;
    let task = task("pull");
    let messages = Arc::new(Mutex::new(Vec::<String>::new()));
    let progress: gantry_agent::runtime::ProgressFn = {
        let messages = Arc::clone(&messages);
        Arc::new(move |text: &str| messages.lock().push(text.to_owned()))
    };
    // Docker refuses to pull an image of this name.
    let absent = json!({"container": container("scratch", json!({}))});
    let launch = fixture.workload(&task, "exit 0", absent);
    let error = fixture.docker.start(&launch, silent()).await.unwrap_err();
    assert!(matches!(error, RuntimeError::NotFetched), "{error:?}");
    let error = fixture.docker.fetch(&launch, &progress).await.unwrap_err();
    assert!(
        matches!(&error, RuntimeError::Pull { .. } if error.to_string().contains("cannot pull image scratch")),
        "{error:?}"
    );
    assert_eq!(messages.lock()[0], "pulling image scratch:latest");
    assert_eq!(fixture.docker.list().await.unwrap(), [], "nothing is left");
}

#[tokio::test]
async fn a_forced_pull_falls_back_to_a_locally_built_image() {
    let fixture = Fixture::new().await;
    let forced = json!({"forcePullImage": true});
    let message = Arc::new(Mutex::new(String::new()));
    let progress: gantry_agent::runtime::ProgressFn = {
        let message = Arc::clone(&message);
        Arc::new(move |text: &str| text.clone_into(&mut message.lock()))
    };
    let local = task("forced");
    let more = json!({"container": container(&fixture.image.name, forced)});
    let launch = fixture.workload(&local, "exit 0", more);
    fixture.docker.fetch(&launch, &progress).await.expect("the local image");
    fixture.docker.start(&launch, silent()).await.expect("the local image");
    assert!(message.lock().starts_with("using the local image"), "{message:?}");
}

/// Creates an image of its own, which is small and different from others.
async fn small_image() -> String {
    let mut tar = tar::Builder::new(Vec::new());
    let (content, mut header) = (fastrand::u64(..).to_le_bytes(), tar::Header::new_gnu());
    header.set_size(content.len() as u64);
    tar.append_data(&mut header, "file", &content[..]).unwrap();
    create_image(tar.into_inner().unwrap()).await
}

#[tokio::test]
async fn only_images_that_the_agent_has_pulled_and_no_task_uses_are_deleted() {
    let fixture = Fixture::new().await;
    let (mut names, mut record) = (Vec::new(), serde_json::Map::new());
    for is_pulled in [true, true, true, false] {
        let name = small_image().await;
        let id = api().inspect_image(&name).await.unwrap().id.unwrap();
        if is_pulled {
            record.insert(id, json!({"names": [name], "used_at": "2020-01-01T00:00:00.000Z"}));
        }
        names.push(name);
    }
    let [unused, in_use, renamed, built] = names.try_into().unwrap();
    let task = task("image");
    let fields = json!({"args": ["/none"], "container": container(&in_use, json!({}))});
    let body = create_body(&launch(&task, fixture.sandbox(&task), fields), &fixture.owner, &[]).unwrap();
    api().create_container(None, body).await.unwrap();
    let tag = bollard::query_parameters::TagImageOptionsBuilder::default().repo("runtimes-test").tag("mine");
    api().tag_image(&renamed, Some(tag.build())).await.unwrap();

    let file = fixture.directory.path().join("images.json");
    std::fs::write(&file, serde_json::to_vec(&record).unwrap()).unwrap();
    let docker = DockerRuntime::connect(None, &fixture.owner).await.unwrap().with_image_record(&file);
    docker.free_disk(0.0).await;
    assert!(api().inspect_image(&unused).await.is_ok(), "there is enough space");
    for _ in 0..5 {
        docker.free_disk(1.0).await;
    }
    let mut left = Vec::new();
    for name in [&unused, &in_use, &renamed, &built] {
        left.push(api().inspect_image(name).await.is_ok());
    }
    drop(fixture);
    let force = bollard::query_parameters::RemoveImageOptionsBuilder::default().force(true).build();
    for name in [&in_use, &renamed, &built, "runtimes-test:mine"] {
        let _deleted_by_mistake = api().remove_image(name, Some(force.clone()), None).await;
    }
    assert_eq!(left, [false, true, true, true]);
}

#[tokio::test]
async fn a_container_that_cannot_start_is_removed() {
    let fixture = Fixture::new().await;
    let docker = &fixture.docker;
    let missing = task("missing");
    let container_of_image = container(&fixture.image.name, json!({}));
    let fields = json!({"args": ["/no/such/program"], "container": container_of_image});
    let error =
        docker.start(&launch(&missing, fixture.sandbox(&missing), fields), silent()).await.unwrap_err();
    assert!(matches!(&error, RuntimeError::Failed(text) if text.contains("no such file")), "{error:?}");

    let odd = task("odd");
    let parameters = json!([{"key": "detach", "value": "true"}]);
    let more = json!({"container": container(&fixture.image.name, json!({"parameters": parameters}))});
    let error = docker.start(&fixture.workload(&odd, "exit 0", more), silent()).await.unwrap_err();
    assert!(matches!(&error, RuntimeError::Unsupported(text) if text.contains("`detach`")), "{error:?}");

    let (bare, image) = (task("bare"), small_image().await);
    let fields = json!({"cmd": "exit 0", "container": container(&image, json!({}))});
    let started = docker.start(&launch(&bare, fixture.sandbox(&bare), fields), silent()).await;
    api().remove_image(&image, None::<bollard::query_parameters::RemoveImageOptions>, None).await.unwrap();
    let error = started.unwrap_err();
    assert!(matches!(&error, RuntimeError::Failed(text) if text.contains("write `args`")), "{error:?}");
    assert_eq!(docker.list().await.unwrap(), []);
}

#[tokio::test]
async fn a_dropped_launch_is_cleaned_up_by_remove() {
    let fixture = Fixture::new().await;
    for micros in [200, 2_000, 20_000, 60_000] {
        let task = task("dropped");
        let launch = fixture.workload(&task, "sleep 600", json!({}));
        let future = fixture.docker.start(&launch, silent());
        let _dropped_half_way = tokio::time::timeout(Duration::from_micros(micros), future).await;
        fixture.docker.remove(&task).await.unwrap();
        assert_eq!(fixture.docker.list().await.unwrap(), [], "after {micros} us");
    }
}

#[tokio::test]
async fn the_container_of_an_earlier_launch_is_replaced() {
    let fixture = Fixture::new().await;
    let task = fixture.run("twice", "sleep 600", json!({})).await;
    let launch = fixture.workload(&task, "exit 4", json!({}));
    fixture.docker.start(&launch, silent()).await.unwrap();
    assert_eq!(fixture.docker.wait(&task).await.unwrap().code, Some(4));
}

#[tokio::test]
async fn fifty_containers_start_at_once() {
    let fixture = Fixture::new().await;
    let began = Instant::now();
    let launches: Vec<_> = (0..50).map(|_| task("many")).collect();
    let started = futures_util::stream::iter(launches.iter())
        .map(|task| {
            let launch = fixture.workload(task, "sleep 600", json!({}));
            let docker = Arc::clone(&fixture.docker);
            async move { docker.start(&launch, silent()).await.map(drop) }
        })
        .buffer_unordered(50)
        .try_collect::<Vec<()>>()
        .await;
    assert_eq!(started.unwrap().len(), 50);
    println!("50 containers in {} ms", began.elapsed().as_millis());
    let observed = fixture.docker.list().await.unwrap();
    assert_eq!(observed.iter().filter(|observed| observed.status == RunStatus::Running).count(), 50);
}

#[tokio::test]
async fn labels_carry_the_whole_task_id() {
    let fixture = Fixture::new().await;
    let long = "a".repeat(200);
    let id = format!("runtimes-test_{long}.instance-{}._app.1", uuid::Uuid::new_v4());
    let task: TaskId = id.parse().unwrap();
    let mut launch = fixture.workload(&common::task("long"), "sleep 600", json!({}));
    launch.task = task.clone();
    fixture.docker.start(&launch, silent()).await.unwrap();
    let inspected = api().inspect_container(&container_name(&task), None).await.unwrap();
    assert_eq!(inspected.config.unwrap().labels.unwrap()[TASK_LABEL], id);
    assert_eq!(fixture.docker.list().await.unwrap()[0].task, task);
}

#[tokio::test]
async fn a_missing_docker_socket_is_an_error_that_names_it() {
    let error = DockerRuntime::connect(Some("/nonexistent/docker.sock".into()), "x").await.unwrap_err();
    assert!(
        matches!(&error, RuntimeError::Unavailable(text) if text.contains("/nonexistent/docker.sock")),
        "{error:?}"
    );
}

/// The task of a run must not be started a second time then.
#[tokio::test]
async fn a_task_after_whose_start_docker_does_not_answer_may_run() {
    let fixture = Fixture::new().await;
    let (socket, task) = (fixture.directory.path().join("proxy.sock"), task("started"));
    // The addresses of the container are read after its start.
    let _proxy = Proxy::start(&socket, Some(format!("/{}/json", container_name(&task))));
    let docker = DockerRuntime::connect(Some(socket), &fixture.owner).await.unwrap();
    let more = json!({"networks": [{"mode": "container/bridge"}]});
    let error = docker.start(&fixture.workload(&task, "sleep 600", more), silent()).await.unwrap_err();
    assert!(matches!(error, RuntimeError::Unconfirmed(_)), "{error:?}");
    assert_eq!(fixture.docker.list().await.unwrap()[0].status, RunStatus::Running);
}

#[tokio::test]
async fn an_exit_during_an_interruption_of_docker_is_found_afterwards() {
    let fixture = Fixture::new().await;
    let socket = fixture.directory.path().join("proxy.sock");
    let proxy = Proxy::start(&socket, None);
    let docker = DockerRuntime::connect(Some(socket.clone()), &fixture.owner).await.unwrap();
    let task = task("away");
    docker.start(&fixture.workload(&task, "sleep 600", json!({})), silent()).await.unwrap();

    let waiting = tokio::time::timeout(Duration::from_secs(30), docker.wait(&task));
    let meanwhile = async {
        tokio::time::sleep(Duration::from_millis(200)).await;
        proxy.stop();
        tokio::time::sleep(Duration::from_millis(400)).await;
        let error = docker.list().await.unwrap_err();
        assert!(matches!(error, RuntimeError::Unavailable(_)), "{error:?}");
        let launch = fixture.workload(&common::task("never"), "exit 0", json!({}));
        let error = docker.start(&launch, silent()).await.unwrap_err();
        assert!(matches!(error, RuntimeError::Unavailable(_)), "{error:?}");
        // The task ends while the runtime cannot see it.
        fixture.docker.signal(&task, Signal::Kill).await.unwrap();
        Proxy::start(&socket, None)
    };
    let (exit, _proxy) = tokio::join!(waiting, meanwhile);
    let exit = exit.expect("in time").unwrap();
    assert_eq!((exit.code, exit.engine_stopped), (Some(137), false), "the Engine has not ended it");
    assert_eq!(docker.list().await.unwrap().len(), 1);
}
