//! Shared parts of the tests with real runtimes: launches, and the test program as a workload.
//!
//! The test program is linked statically, so it can be the only file of an image. With [`WORKLOAD`] set, it
//! carries out the steps in its arguments instead of running tests; with [`SHIM`] set, it is the shim of a
//! task. This is decided before `main`, when the program has only one thread, like the real shim.

#![allow(dead_code, reason = "each test program uses its part")]

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use base::ids::{AgentId, TaskId};
use futures_util::{Stream, StreamExt};
use gantry_agent::runtime::{
    ExecOutput, ExecSession, LaunchSpec, ProgressFn, Resolvers, Runtime, RuntimeError,
};
use serde_json::{Value, json};
use spec::wire::{LogFile, OpenExec, OpenLog, ResourceUsage};

/// Environment variable that makes this program a workload.
pub const WORKLOAD: &str = "GANTRY_TEST_WORKLOAD";
/// Environment variable that makes this program a shim.
pub const SHIM: &str = "GANTRY_TEST_SHIM";

#[used]
#[unsafe(link_section = ".init_array")]
static BEFORE_MAIN: extern "C" fn() = before_main;

extern "C" fn before_main() {
    if std::env::var_os(SHIM).is_some() {
        let code = gantry_agent::shim::run(std::env::args_os().skip(1));
        std::process::exit(i32::from(code != std::process::ExitCode::SUCCESS));
    }
    if std::env::var_os(WORKLOAD).is_some() {
        let arguments: Vec<String> = std::env::args().skip(1).collect();
        let words: Vec<&str> = match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            ["-c", command] => command.split_whitespace().collect(),
            ref words => words.to_vec(),
        };
        std::process::exit(work(&words));
    }
}

/// Carries out the steps of a workload; returns the exit code.
fn work(words: &[&str]) -> i32 {
    let mut words = words.iter();
    while let Some(word) = words.next() {
        let mut next = || words.next().copied().unwrap_or_default();
        match *word {
            "exit" => return next().parse().unwrap_or(99),
            "sleep" => std::thread::sleep(Duration::from_secs(next().parse().unwrap_or(0))),
            "out" => println!("{}", next()),
            "err" => eprintln!("{}", next()),
            "env" => println!("{}", std::env::var(next()).unwrap_or_else(|_| "absent".to_owned())),
            "cat" => print!("{}", std::fs::read_to_string(next()).unwrap_or_else(|error| error.to_string())),
            "write" => {
                let path = next();
                std::fs::write(path, next()).unwrap_or_else(|error| eprintln!("{path}: {error}"));
            }
            "listen" => {
                let address = ("127.0.0.1", next().parse::<u16>().unwrap_or(0));
                let refused = std::net::TcpListener::bind(address)
                    .is_err_and(|error| error.kind() == std::io::ErrorKind::PermissionDenied);
                println!("{}", if refused { "refused" } else { "allowed" });
            }
            "copy-input" => drop(std::io::copy(&mut std::io::stdin(), &mut std::io::stdout())),
            "terminal-size" => print_terminal_size(),
            "ignore-term" => ignore_term(),
            "allocate-mib" => allocate(next().parse().unwrap_or(0)),
            "burn" => loop {
                std::hint::spin_loop();
            },
            other => {
                eprintln!("no such step: {other}");
                return 98;
            }
        }
    }
    0
}

/// Prints the size of the terminal as soon as it has one: Docker sets it after the start of the command.
fn print_terminal_size() {
    loop {
        match rustix::termios::tcgetwinsize(std::io::stdin()) {
            Ok(size) if size.ws_col == 0 => std::thread::sleep(Duration::from_millis(10)),
            Ok(size) => return println!("{}x{}", size.ws_col, size.ws_row),
            Err(error) => return println!("{error}"),
        }
    }
}

fn ignore_term() {
    // SAFETY: `SIG_IGN` is a valid disposition, and nothing else in this process sets one.
    unsafe {
        libc::signal(libc::SIGTERM, libc::SIG_IGN);
    }
}

fn allocate(mib: usize) {
    let mut kept = Vec::new();
    for _ in 0..mib {
        kept.push(std::hint::black_box(vec![1_u8; 1 << 20]));
    }
    println!("allocated {} MiB", kept.len());
}

/// Creates a new task id.
pub fn task(name: &str) -> TaskId {
    static NEXT: AtomicU32 = AtomicU32::new(1);
    let uuid = uuid::Uuid::new_v4();
    let incarnation = NEXT.fetch_add(1, Ordering::Relaxed);
    format!("runtimes-test_{name}.instance-{uuid}._app.{incarnation}").parse().expect("a task id")
}

/// Creates a launch of an app with these fields.
pub fn launch(task: &TaskId, sandbox: PathBuf, fields: Value) -> LaunchSpec {
    let mut document = json!({
        "id": task.app(), "backoffFactor": 1.15, "backoffSeconds": 1, "cpus": 0.1, "disk": 0, "executor": "",
        "gpus": 0, "instances": 1, "killSelection": "YOUNGEST_FIRST", "labels": {},
        "maxLaunchDelaySeconds": 300, "mem": 64, "networks": [{"mode": "host"}], "requirePorts": false,
        "role": "*", "unreachableStrategy": "disabled", "version": "2020-01-01T00:00:00.000Z",
        "upgradeStrategy": {"maximumOverCapacity": 1, "minimumHealthCapacity": 1},
    });
    for (key, value) in fields.as_object().expect("an object") {
        document[key] = value.clone();
    }
    LaunchSpec {
        task: task.clone(),
        app: Arc::new(serde_json::from_value(document).expect("an app")),
        host_ports: Vec::new(),
        reserved_ports: Vec::new(),
        gate: None,
        env: [(WORKLOAD, "1"), ("PATH", "/usr/bin:/bin"), ("GREETING", "hello")]
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into(),
        agent: AgentId::new("test-S0"),
        sandbox,
        volumes: PathBuf::new(),
        login: None,
        resolvers: Resolvers::default(),
        devices: Vec::new(),
        has_raw_sockets: true,
        closed_addresses: Vec::new(),
        has_data: false,
        shared_volumes: Vec::new(),
        image: None,
        no_new_privs: false,
        kept_files: None,
        part: None,
    }
}

/// Discards progress messages.
pub fn silent() -> ProgressFn {
    Arc::new(|_| ())
}

/// A request for a log of a task.
pub fn log_of(task: &TaskId, file: LogFile, tail_lines: Option<u32>, follow: bool) -> OpenLog {
    OpenLog { tail_lines, follow, ..OpenLog::new(task.clone(), file) }
}

/// Reads a complete log as text.
pub async fn text(log: gantry_agent::runtime::LogStream) -> String {
    let parts: Vec<_> = log.collect().await;
    let bytes: Vec<u8> =
        parts.into_iter().flat_map(|part| part.expect("a readable log").data.to_vec()).collect();
    String::from_utf8(bytes).expect("UTF-8")
}

/// A request to run a command in a task, without a terminal and without input.
pub fn command_in(task: &TaskId, command: &[&str]) -> OpenExec {
    let command = command.iter().map(|word| (*word).to_owned()).collect();
    OpenExec { stream: 0, task: task.clone(), command, terminal: None, has_input: false, options: None }
}

/// Waits for the end of a command; returns its standard output, its standard error and its exit code.
pub async fn finished(session: ExecSession) -> (String, String, i32) {
    read_to_end(session.output).await
}

async fn read_to_end(
    mut output: impl Stream<Item = Result<ExecOutput, RuntimeError>> + Unpin,
) -> (String, String, i32) {
    let (mut stdout, mut stderr) = (Vec::new(), Vec::new());
    while let Some(next) = output.next().await {
        match next.expect("the command runs to its end") {
            ExecOutput::Data(LogFile::Stdout, data) => stdout.extend(data),
            ExecOutput::Data(LogFile::Stderr, data) => stderr.extend(data),
            ExecOutput::Exited(code) => {
                let text = |bytes| String::from_utf8(bytes).expect("UTF-8");
                return (text(stdout), text(stderr), code);
            }
        }
    }
    panic!("the command has no exit code");
}

/// Checks a command that copies its input to its output, with more bytes than the pipes hold, in both directions
/// at once.
pub async fn copies_input(session: ExecSession) {
    let ExecSession { output, mut input } = session;
    let data = "0123456789abcdef".repeat(100_000);
    let writing = async {
        input.write(data.as_bytes()).await.unwrap();
        input.close().await;
    };
    let ((), (stdout, _, code)) = tokio::join!(writing, read_to_end(output));
    assert!(stdout == data && code == 0, "{} bytes, {code}", stdout.len());
}

/// Reads output of a command until it contains `text`.
pub async fn read_until(session: &mut ExecSession, text: &str) -> String {
    let mut seen = String::new();
    while !seen.contains(text) {
        let next = tokio::time::timeout(Duration::from_secs(20), session.output.next()).await;
        match next.unwrap_or_else(|_| panic!("no {text:?} in {seen:?}")) {
            Some(Ok(ExecOutput::Data(_, data))) => seen.push_str(&String::from_utf8_lossy(&data)),
            other => panic!("{other:?} after {seen:?}"),
        }
    }
    seen
}

/// Waits until `check` returns a value.
pub async fn eventually<F, T>(what: &str, mut check: F) -> T
where
    F: AsyncFnMut() -> Option<T>,
{
    for _ in 0..500 {
        if let Some(value) = check().await {
            return value;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    panic!("timed out: {what}");
}

/// Measures what a task uses during an interval.
pub async fn usage_during(runtime: &dyn Runtime, task: &TaskId, interval: Duration) -> ResourceUsage {
    let tasks = [task.clone()];
    runtime.usage(&tasks).await;
    tokio::time::sleep(interval).await;
    let usage = runtime.usage(&tasks).await;
    assert_eq!(usage.len(), 1);
    usage[0].1
}

/// The path of this program.
pub fn this_program() -> PathBuf {
    std::env::current_exe().expect("the test's own path")
}
