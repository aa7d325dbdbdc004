//! Tests of what is different on a terminal: lists that are drawn anew, colours, and the progress of a deployment.

use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, Stdio};

use harness::stop::send_signal;
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};
use rustix::termios::{Winsize, tcsetwinsize};

use crate::test_cluster::{CliCluster, clusterctl};

const TWO: &str = r#"{"id":"/t/two","cmd":"echo up; exec sleep 1000","cpus":0.01,"mem":16,"instances":2}"#;

/// Opens a terminal. Returns the side of the user, and the side of the program.
pub fn open_terminal(width: u16, height: u16) -> (File, File) {
    const FLAGS: OpenptFlags = OpenptFlags::RDWR.union(OpenptFlags::NOCTTY);
    let controller = openpt(FLAGS).unwrap();
    unlockpt(&controller).unwrap();
    let terminal = File::from(ioctl_tiocgptpeer(&controller, FLAGS).unwrap());
    tcsetwinsize(&terminal, Winsize { ws_col: width, ws_row: height, ws_xpixel: 0, ws_ypixel: 0 }).unwrap();
    (File::from(controller), terminal)
}

/// Reads the output of a terminal until it contains `text`.
pub fn read_until(screen: &mut File, text: &str) -> String {
    read_until_all(screen, &[text.to_owned()])
}

/// Reads the output of a terminal until it contains each of these texts.
fn read_until_all(screen: &mut File, texts: &[String]) -> String {
    let (mut seen, mut buffer) = (String::new(), [0; 4096]);
    while !texts.iter().all(|text| seen.contains(text)) {
        let length = screen.read(&mut buffer).unwrap_or(0);
        assert!(length > 0, "one of {texts:?} is not in {seen:?}");
        seen.push_str(&String::from_utf8_lossy(&buffer[..length]));
    }
    seen
}

/// Starts a verb on a terminal. Reading its output fails when the program has ended.
fn start(cluster: &CliCluster, args: &[&str]) -> (File, Child) {
    let mut command = cluster.command(args);
    command.env_remove("NO_COLOR").env_remove("CLICOLOR");
    start_on_terminal(command)
}

fn start_on_terminal(command: Command) -> (File, Child) {
    start_on_terminal_of(100, command)
}

fn start_on_terminal_of(width: u16, mut command: Command) -> (File, Child) {
    let (screen, terminal) = open_terminal(width, 40);
    command.env("TERM", "xterm").stdin(Stdio::null());
    command.stdout(terminal.try_clone().unwrap()).stderr(terminal);
    (screen, command.spawn().unwrap())
}

#[test]
fn a_watched_list_is_drawn_anew_until_it_is_interrupted() {
    let cluster = CliCluster::new();
    cluster.run(&["deploy", "-"], TWO).expect_exit(0, &[], &[]);
    let (mut screen, mut child) = start(&cluster, &["apps", "--watch"]);
    let drawn = read_until(&mut screen, "\u{1b}[32m2/2\u{1b}[0m");
    assert!(drawn.starts_with("\u{1b}[H"), "{drawn:?}");
    cluster.run(&["scale", "/t/two", "1"], "").expect_exit(0, &[], &[]);
    read_until(&mut screen, "\u{1b}[32m1/1\u{1b}[0m");
    send_signal(child.id(), libc::SIGINT);
    assert_eq!(child.wait().unwrap().signal(), Some(libc::SIGINT));
}

#[test]
fn the_status_of_an_app_breaks_its_first_lines_between_words() {
    let cluster = CliCluster::new();
    cluster.run(&["deploy", "-"], TWO).expect_exit(0, &[], &[]);
    let (mut screen, mut child) = start_on_terminal_of(40, cluster.command(&["status", "/t/two"]));
    let seen = read_until(&mut screen, "TASK");
    let first = seen.split("\r\n").take_while(|line| !line.is_empty());
    let widths: Vec<usize> = first.map(|line| anstream::adapter::strip_str(line).to_string().len()).collect();
    assert!(widths.len() > 1 && widths.iter().all(|width| *width <= 40), "{seen:?}");
    child.kill().unwrap();
    child.wait().unwrap();
}

#[test]
fn the_tip_for_a_verb_of_another_program_is_broken_between_words() {
    let mut command = Command::new(clusterctl());
    command.arg("rm");
    let (mut screen, mut child) = start_on_terminal_of(80, command);
    let seen = anstream::adapter::strip_str(&read_until(&mut screen, "--help")).to_string();
    assert!(seen.contains("`clusterctl remove --group GROUP`"), "{seen}");
    assert!(seen.lines().all(|line| line.chars().count() <= 80), "{seen}");
    assert_eq!(child.wait().unwrap().code(), Some(2));
}

#[test]
fn the_names_of_several_tasks_have_colours_of_their_own() {
    let cluster = CliCluster::new();
    cluster.run(&["deploy", "-"], TWO).expect_exit(0, &[], &[]);
    let tasks = cluster.tasks("/t/two");
    let names: Vec<&str> = tasks.iter().map(|task| &task.split_once("instance-").unwrap().1[..8]).collect();
    let lines = names.iter().map(|name| format!("{name} | up\n")).collect::<Vec<_>>();
    let lines: Vec<&str> = lines.iter().map(String::as_str).collect();
    cluster.run(&["logs", "/t/two"], "").expect_exit(0, &lines, &[]);
    let (mut screen, mut child) = start(&cluster, &["logs", "--follow", "/t/two"]);
    let lines: Vec<String> = names.iter().map(|name| format!("{name} |\u{1b}[0m up")).collect();
    let seen = read_until_all(&mut screen, &lines);
    assert!(seen.contains("\u{1b}[36m") && seen.contains("\u{1b}[33m"), "{seen:?}");
    child.kill().unwrap();
    child.wait().unwrap();
    let mut command = cluster.command(&["logs", "/t/two"]);
    command.env("NO_COLOR", "1");
    let (mut screen, mut child) = start_on_terminal(command);
    let lines: Vec<String> = names.iter().map(|name| format!("{name} | up")).collect();
    read_until_all(&mut screen, &lines);
    assert!(child.wait().unwrap().success());
}

#[test]
fn off_a_terminal_a_deployment_prints_a_line_for_each_change() {
    let cluster = CliCluster::new();
    let run = cluster.run(&["deploy", "-"], TWO).expect_exit(0, &["ok /t/two"], &["/t/two: 2/2 running"]);
    let lines: Vec<&str> = run.err.lines().filter(|line| line.starts_with("/t/two: ")).collect();
    assert!(lines.windows(2).all(|pair| pair[0] != pair[1]), "{run}");
    // The status is read some twenty times while the new tasks have to last.
    assert!(lines.len() < 10, "{run}");
}

#[test]
fn on_a_terminal_the_address_of_an_app_is_shown_while_it_is_still_watched() {
    let [http, https] = [(); 2].map(|()| harness::free_address().unwrap().to_string());
    let cluster = CliCluster::with(&["--ingress-http", &http, "--ingress-https", &https]);
    let app = r#"{"id":"/t/web","cmd":"exec python3 -m http.server $PORT","cpus":0.01,"mem":64,
        "routes":[{"host":"early.localhost"}],"upgradeStrategy":{"minHealthySeconds":3600}}"#;
    let file = cluster.dir.path().join("web.json");
    std::fs::write(&file, app).unwrap();

    let (mut screen, mut child) =
        start_on_terminal_of(200, cluster.command(&["deploy", file.to_str().unwrap()]));
    read_until(&mut screen, "serves at http://early.localhost");
    assert_eq!(child.try_wait().unwrap(), None);
    child.kill().unwrap();
    child.wait().unwrap();
}

#[test]
fn on_a_terminal_an_apply_asks_first() {
    let cluster = CliCluster::new();
    let folder = cluster.dir.path().join("folder");
    std::fs::create_dir(&folder).unwrap();
    std::fs::write(folder.join("two.json"), TWO).unwrap();
    for (answer, exit, apps) in [("n\n", 1, "no apps"), ("y\n", 0, "/t/two")] {
        let (mut screen, terminal) = open_terminal(100, 40);
        let mut command = cluster.command(&["apply", "--detach", folder.to_str().unwrap()]);
        command.stdin(terminal.try_clone().unwrap()).stdout(terminal.try_clone().unwrap()).stderr(terminal);
        let mut child = command.spawn().unwrap();
        drop(command);
        read_until(&mut screen, "(y or n)");
        screen.write_all(answer.as_bytes()).unwrap();
        assert_eq!(child.wait().unwrap().code(), Some(exit));
        cluster.run(&["apps"], "").expect_exit(0, &[apps], &[]);
    }
}
