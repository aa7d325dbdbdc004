//! Commands whose policy forbids root are isolated from containers. A process of the test stands for the container: it has the
//! network of the machine, and can change to any user.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram, UnixListener, UnixStream};
use std::os::unix::process::CommandExt;
use std::time::Duration;

use base::ids::TaskId;
use gantry_agent::runtime::Runtime;
use gantry_agent::runtime::cgroup::Cgroup;
use gantry_agent::runtime::process::cgroup_name;
use rustix::mount::{MountFlags, MountPropagationFlags, mount, mount_change};
use rustix::process::{Signal, kill_process};
use rustix::thread::{UnshareFlags, unshare_unsafe};
use serde_json::json;

use crate::common::{command_in, eventually, silent};
use crate::process::fixture::{Fixture, is_alive, pid_in};
use gantry_agent::runtime::RuntimeAccess;

const USER: u32 = 54_321;

async fn start(fixture: &Fixture, cmd: &str, is_isolated: bool) -> TaskId {
    let mut launch = fixture.prepare("isolated", json!({"cmd": cmd, "user": USER.to_string()}));
    launch.no_new_privs = is_isolated;
    fixture.process.start(&launch, silent()).await.unwrap();
    launch.task
}

/// Returns whether a command succeeds as a task and beside one. Both must agree.
async fn succeeds(fixture: &Fixture, cmd: &str, is_isolated: bool) -> bool {
    let task = start(fixture, cmd, is_isolated).await;
    let code = fixture.process.wait(&task).await.unwrap().code;
    let task = start(fixture, "sleep 600", is_isolated).await;
    let (code_beside, output) = fixture.process.exec(&task, cmd).await.unwrap();
    assert_eq!(code == Some(0), code_beside == 0, "{cmd}: {code:?}, beside the task {code_beside}: {output}");
    code_beside == 0
}

fn perl(program: &str) -> String {
    format!("perl -MSocket -e '{program}'")
}

fn abstract_address(name: &str) -> SocketAddr {
    SocketAddr::from_abstract_name(name).unwrap()
}

#[tokio::test]
async fn a_task_reaches_no_abstract_socket_of_the_machine() {
    let (fixture, name) = (Fixture::new(), format!("gantry-test-{}", std::process::id()));
    let _stream = UnixListener::bind_addr(&abstract_address(&name)).unwrap();
    let _datagram = UnixDatagram::bind_addr(&abstract_address(&name)).unwrap();
    let address = format!(r#"pack_sockaddr_un("\0{name}")"#);
    let (connect, send) =
        (format!("connect(S, {address}) or die"), format!("send(S, 1, 0, {address}) or die"));
    // The kernel reads 32 bits of the family, and takes a raw Unix socket for one of datagrams.
    let high_bits = format!(r#"open(S, "+<&=", syscall({}, AF_UNIX + 2**32, 1, 0))"#, libc::SYS_socket);
    for program in [
        format!("socket(S, AF_UNIX, SOCK_STREAM, 0); {connect}"),
        format!("{high_bits}; {connect}"),
        format!("socket(S, AF_UNIX, SOCK_DGRAM, 0); {send}"),
        format!("socketpair(S, T, AF_UNIX, SOCK_DGRAM, 0); {send}"),
        format!("socketpair(S, T, AF_UNIX, SOCK_RAW, 0); {send}"),
    ] {
        assert!(succeeds(&fixture, &perl(&program), false).await, "{program}");
        assert!(!succeeds(&fixture, &perl(&program), true).await, "{program}");
    }
}

#[tokio::test]
async fn only_the_task_reaches_its_abstract_sockets() {
    let (fixture, name) = (Fixture::new(), format!("gantry-test-own-{}", std::process::id()));
    let address = format!(r#"socket(S, AF_UNIX, SOCK_STREAM, 0); $a = pack_sockaddr_un("\0{name}")"#);
    let (listen, connect) = ("bind(S, $a); listen(S, 9); sleep 600", "connect(S, $a) or die");
    for is_isolated in [true, false] {
        let task = start(&fixture, &perl(&format!("{address}; {listen}")), is_isolated).await;
        let client = perl(&format!("{address}; {connect}"));
        let connects = async || (fixture.process.exec(&task, &client).await.unwrap().0 == 0).then_some(());
        eventually("a health check connects", connects).await;
        assert_eq!(UnixStream::connect_addr(&abstract_address(&name)).is_err(), is_isolated);
    }
}

#[tokio::test]
async fn a_task_reaches_no_other_process_of_its_user() {
    let fixture = Fixture::new();
    let mut other = std::process::Command::new("sleep").arg("60").uid(USER).gid(USER).spawn().unwrap();
    let mut succeeded = Vec::new();
    for cmd in [format!("ls /proc/{}/root/dev", other.id()), format!("kill -0 {}", other.id())] {
        succeeded.push([succeeds(&fixture, &cmd, false).await, succeeds(&fixture, &cmd, true).await]);
    }
    other.kill().unwrap();
    other.wait().unwrap();
    assert_eq!(succeeded, [[true, false]; 2]);
}

#[tokio::test]
async fn commands_beside_a_task_reach_its_processes_and_orphans_are_reaped() {
    let fixture = Fixture::new();
    let task = start(&fixture, "(true & echo $! > orphan); echo $$ > pid; exec sleep 600", true).await;
    let pid = pid_in(fixture.sandbox(&task).join("pid")).await;
    assert!(pid > 2, "tasks have different pids");
    let check = format!("kill -0 {pid} && ls /proc/{pid}/root/dev && ! kill -0 $(cat orphan)");
    eventually("it succeeds", async || {
        (fixture.process.exec(&task, &check).await.unwrap().0 == 0).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_task_gets_no_sockets_past_its_server() {
    let fixture = Fixture::new();
    let (io_uring, seccomp) = (libc::SYS_io_uring_setup, libc::SYS_seccomp);
    for call in
        [format!("{io_uring}, 1, 0"), format!("{seccomp}, 1, {}, 0", libc::SECCOMP_FILTER_FLAG_NEW_LISTENER)]
    {
        let is_refused = perl(&format!("syscall({call}); $! == {} or die", libc::ENOSYS));
        assert!(succeeds(&fixture, &is_refused, true).await, "{call}");
    }

    let task = start(&fixture, "sleep 600", true).await;
    let server = fixture.started(&task).socket_server.expect("the task is isolated");
    kill_process(server.raw().unwrap(), Signal::KILL).unwrap();
    assert_eq!(fixture.process.wait(&task).await.unwrap().code, Some(137), "it ends with its server");
}

#[tokio::test]
async fn ordinary_uses_of_sockets_and_users_work() {
    let fixture = Fixture::new();
    let path = fixture.data.path().join("service");
    let _service = UnixListener::bind(&path).unwrap();
    std::os::unix::fs::chown(&path, Some(USER), None).unwrap();
    let (stream, flags) =
        ("socket(S, AF_UNIX, SOCK_STREAM, 0) or die", libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK);
    // The last interface is not `lo`, if the machine has another one.
    let interface = "set -- $(awk 'END { print $1 }' /proc/net/dev | tr -d :)";
    let (by_name, by_index) = (libc::SIOCGIFINDEX, libc::SIOCGIFNAME);
    let find = format!(
        r#"socket(S, AF_UNIX, SOCK_DGRAM, 0); $r = pack("a40", $ARGV[0]); ioctl(S, {by_name}, $r) or die;
           substr($r, 0, 16) = "\0" x 16; ioctl(S, {by_index}, $r) or die; unpack("Z16", $r) eq $ARGV[0] or die"#
    );
    for cmd in [
        perl(&format!(r#"{stream}; connect(S, pack_sockaddr_un("{}")) or die"#, path.display())),
        perl(&format!(
            r#"{stream}; chmod(0600, \*S) or die; bind(S, pack_sockaddr_un("s")) && -o "s" or die"#
        )),
        perl("socketpair(S, T, AF_UNIX, SOCK_DGRAM, 0); send(S, 42, 0); recv(T, $n, 9, 0); $n == 42 or die"),
        perl(&format!(
            r#"$s = syscall({}, AF_UNIX, SOCK_STREAM | {flags}, 0); open(F, "/proc/self/fdinfo/$s");
               ($f) = map /^flags:\s*(\d+)/, <F>; (oct($f) & {flags}) == {flags} or die"#,
            libc::SYS_socket
        )),
        perl(&format!("!socket(S, AF_UNIX, SOCK_STREAM, 99) && $! == {} or die", libc::EPROTONOSUPPORT)),
        format!("{interface}; {} $1", perl(&find)),
        format!("[ $(id -u) = {USER} ] && [ $(stat -c %u /etc/passwd) = 0 ] && ! cat /etc/shadow"),
        format!(
            "[ $(id -un):$(id -gn):$USER = task-{USER}:task-{USER}:task-{USER} ] && [ $(id -un 0) = root ]"
        ),
        "echo one > /dev/stdout && echo two > /dev/stderr".to_owned(),
        "grep -q 'CapPrm:.0*$' /proc/self/status".to_owned(),
    ] {
        assert!(succeeds(&fixture, &cmd, true).await, "{cmd}");
    }
}

#[tokio::test]
async fn the_socket_server_counts_as_the_task_and_ends_with_it() {
    let fixture = Fixture::new();
    let task = start(&fixture, "sleep 600", true).await;
    let server = fixture.started(&task).socket_server.expect("the task is isolated").pid;
    for file in Cgroup::new(cgroup_name(&task)).procs_files() {
        assert!(
            std::fs::read_to_string(&file).unwrap().lines().any(|pid| pid == server.to_string()),
            "{file:?}"
        );
    }
    fixture.process.signal(&task, gantry_agent::runtime::Signal::Term).await.unwrap();
    assert_eq!(fixture.process.wait(&task).await.unwrap().code, Some(143));
    assert!(!is_alive(server));
}

/// `useradd` replaces the file, for example.
#[tokio::test]
async fn a_task_keeps_its_account_when_the_file_of_the_machine_is_replaced() {
    let fixture = Fixture::new();
    // SAFETY: only the mount namespace is unshared, not the file descriptors.
    unsafe { unshare_unsafe(UnshareFlags::NEWNS) }.unwrap();
    mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC).unwrap();
    let passwd = std::fs::read("/etc/passwd").unwrap();
    mount("gantry-test", "/etc", "tmpfs", MountFlags::empty(), c"mode=755").unwrap();
    std::fs::write("/etc/passwd", &passwd).unwrap();
    let task = start(&fixture, "sleep 600", true).await;
    for _ in 0..2 {
        std::fs::write("/etc/passwd+", &passwd).unwrap();
        std::fs::rename("/etc/passwd+", "/etc/passwd").unwrap();
        let has_name = async || (fixture.process.exec(&task, "whoami").await.unwrap().0 == 0).then_some(());
        eventually("the task has its account again", has_name).await;
    }
}

/// The task stops each command after its change of user, while that looks for its program in a long `PATH`. It also uses up the CPU
/// limit of its control group.
#[tokio::test]
async fn a_task_that_stops_commands_holds_no_thread_and_no_file_of_the_agent() {
    let fixture = Fixture::new();
    let cmd = "/usr/bin/perl -e 'kill STOP => -1 while 1'";
    let mut launch = fixture.prepare(
        "stopping",
        json!({"cmd": cmd, "user": USER.to_string(), "cpus": 0.01, "resourceLimits": {"cpus": 0.01}}),
    );
    launch.no_new_privs = true;
    launch.env.insert("PATH".to_owned(), format!("{}/usr/bin", "/usr/bin/../no:".repeat(8_000)));
    fixture.process.start(&launch, silent()).await.unwrap();
    let lock = std::fs::File::create(fixture.data.path().join("lock")).unwrap();
    lock.lock().unwrap();
    let mut sessions = Vec::new();
    for _ in 0..10 {
        let request = command_in(&launch.task, &["true"]);
        let opened = tokio::time::timeout(Duration::from_secs(20), fixture.process.open_exec(&request)).await;
        sessions.push(opened.expect("the agent does not wait for the program").unwrap());
    }
    drop(lock);
    let is_free = async || std::fs::File::open(fixture.data.path().join("lock")).unwrap().try_lock().ok();
    eventually("no command has the file open", is_free).await;
}
