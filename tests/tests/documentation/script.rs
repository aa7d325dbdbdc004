//! Makes one shell script of the code blocks of a page.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::Path;

use serde_json::Value;

use crate::documentation::code_blocks::{CodeBlock, code_blocks};

/// The addresses of a page's cluster, in place of the usual ones.
pub struct Addresses {
    pub http: SocketAddr,
    pub rpc: SocketAddr,
    pub dns: SocketAddr,
    /// Host ports for tasks.
    pub ports: String,
}

/// The commands of a page.
pub struct PageScript {
    pub text: String,
    /// Whether the commands start the cluster that they use.
    pub starts_cluster: bool,
}

/// Ends everything that the page has started in the background. Tasks outlive their agents, unlike the tasks of `dev`, so the
/// tasks are ended first.
const BEGIN: &str = r#"set -euo pipefail
finish() {
  code=$?
  if [ -e has-agents ]; then
    curl -s -X DELETE "$CLUSTERCTL_MASTER/v2/groups?force=true" > /dev/null || true
    timeout 30 sh -c 'while clusterctl tasks --output json | grep -q TASK_; do sleep 0.5; done' || true
  fi
  kill $(jobs -p) 2> /dev/null || true
  wait
  exit $code
}
trap finish EXIT
"#;

/// Returns the commands of a page. Addresses, directories, images and Python's server are replaced by those of the test.
pub fn script(
    page: &str,
    text: &str,
    at: &Addresses,
    scratch: &Path,
    programs: &Path,
    images: &[(&str, &str)],
) -> PageScript {
    let mut script = PageScript { text: BEGIN.to_owned(), starts_cluster: false };
    for block in code_blocks(text).iter().filter(|block| block.is_run()) {
        let _ = writeln!(script.text, "echo '== {page}:{}'", block.line);
        match block.kind {
            "sh" => add_commands(&mut script, block.text, at),
            _ => add_document(&mut script.text, block),
        }
    }
    let mut replaced = vec![
        ("127.0.0.1:8080".to_owned(), at.http.to_string()),
        ("127.0.0.1:5050".to_owned(), at.rpc.to_string()),
        ("-p 8053".to_owned(), format!("-p {}", at.dns.port())),
        ("/var/lib/gantry".to_owned(), scratch.join("gantry").display().to_string()),
        ("python3 -m http.server".to_owned(), format!("{} serve", programs.join("actor").display())),
    ];
    replaced.extend(images.iter().map(|(name, image)| ((*name).to_owned(), (*image).to_owned())));
    for (usual, here) in replaced {
        script.text = script.text.replace(&usual, &here);
    }
    script
}

/// Adds commands. Masters, agents and `dev` run in the background, as in a terminal of their own.
fn add_commands(script: &mut PageScript, commands: &str, at: &Addresses) {
    for line in commands.replace("\\\n", " ").lines() {
        let (http, rpc, dns, ports) = (at.http, at.rpc, at.dns, &at.ports);
        let options = match line.split_whitespace().take(2).collect::<Vec<_>>()[..] {
            ["clusterctl", "dev"] if !line.contains("--remove") => {
                format!("--http {http} --dns {dns} --ports {ports}")
            }
            ["clusterctl", "master"] => format!("--http {http} --rpc {rpc} --dns {dns}"),
            ["clusterctl", "agent"] => {
                script.text.push_str("touch has-agents\n");
                String::new()
            }
            _ => {
                let _ = writeln!(script.text, "{line}");
                continue;
            }
        };
        let command = line.split(" #").next().unwrap_or(line).trim_end_matches(['&', ' ']);
        let _ = writeln!(script.text, "{command} {options} >> daemon.log 2>&1 &\n{}", wait_for(command));
        script.starts_cluster = true;
    }
}

/// Returns a command that waits until the cluster answers, and lists the agent if `command` starts one with a name.
fn wait_for(command: &str) -> String {
    let hostname = command.split_whitespace().skip_while(|word| *word != "--hostname").nth(1);
    let is_listed = hostname.map(|name| format!(" && grep -q {name} agents.txt")).unwrap_or_default();
    format!("timeout 60 sh -c 'until clusterctl agents > agents.txt 2>&1{is_listed}; do sleep 0.2; done'")
}

/// Adds the command that runs the app or the job in a block.
fn add_document(script: &mut String, block: &CodeBlock<'_>) {
    let document: Value = serde_json::from_str(block.text).unwrap_or_default();
    let verb = if document.get("run").is_some() { "run" } else { "deploy" };
    let file = format!("block-{}.json", block.line);
    let _ = writeln!(
        script,
        "cat > {file} <<'END_OF_BLOCK'\n{}END_OF_BLOCK\nclusterctl {verb} {file}",
        block.text
    );
}

#[test]
fn a_page_becomes_one_script() {
    let address = |port| SocketAddr::from(([127, 0, 0, 1], port));
    let at =
        Addresses { http: address(1), rpc: address(2), dns: address(3), ports: "31000-31059".to_owned() };
    let script =
        |text| script("a.md", text, &at, Path::new("/tmp/x"), Path::new("/bin"), &[("redis:7", "test")]);
    let own = script("```sh\nclusterctl dev --agents 2   # Ctrl-C ends it\ncurl 127.0.0.1:8080/ping\n```\n");
    assert!(own.starts_cluster);
    let command =
        "clusterctl dev --agents 2 --http 127.0.0.1:1 --dns 127.0.0.1:3 --ports 31000-31059 >> daemon.log";
    assert!(own.text.contains(command) && own.text.contains("\ncurl 127.0.0.1:1/ping\n"), "{}", own.text);
    let other = script("```json\n{\"id\": \"a\", \"run\": {\"docker\": {\"image\": \"redis:7\"}}}\n```\n");
    assert!(!other.starts_cluster);
    assert!(other.text.contains("{\"image\": \"test\"}"), "{}", other.text);
    assert!(other.text.ends_with("clusterctl run block-1.json\n"), "{}", other.text);
}
