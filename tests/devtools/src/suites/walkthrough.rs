//! `cargo xtask walkthrough`: runs the commands of `docs/cluster.md`, each on its Debian machine. So the page cannot contain a
//! command that does not work. A line `On 10.0.0.N:` names the machine of the block after it.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use faults::machines::SshMachines;
use faults::namespace;
use faults::netns_cluster::DNS;
use faults::network::NetworkNode;
use harness::cargo::{self, Profile};
use harness::stop;

const PAGE: &str = "docs/cluster.md";
/// Maximum time for all commands of the page.
const TIME_MAX: Duration = Duration::from_secs(120);
/// What a stranger asks each port. Only the first two may succeed.
const STRANGER_REQUESTS: [(&str, &str); 4] =
    [("http", "/ping"), ("https", "/ping"), ("http", "/v2/apps"), ("https", "/v2/apps")];
/// What the addresses of the page begin with. The number of the machine follows.
const ADDRESSES: &str = "10.0.0.";
/// Each machine runs an agent, and the first ones also a master.
const MACHINES: u8 = 4;
const MASTERS: usize = 3;
/// What tokens begin with, or what is printed before a value, and what stands for it in the page.
const VALUES: [(&str, &str); 4] = [
    ("gantry-master-", "MASTER_TOKEN"),
    ("gantry-agent-", "AGENT_TOKEN"),
    ("gantry-access-", "ACCESS_TOKEN"),
    ("fingerprint ", "FINGERPRINT"),
];

/// Checks the result on the first machine, and that a second `init` changes nothing there.
const AFTERWARDS: &str = r#"
test "$(clusterctl masters --output json | grep -o '"voter"' | wc -l)" = 3
test "$(clusterctl agents --output json | grep -o '"presence": *"connected"' | wc -l)" = 4
test "$(grep -c bootstrap /etc/gantry/master.conf)" = 0
before=$(cat /etc/gantry/*.conf)
clusterctl init --ip 10.0.0.1 2>&1 | grep 'already installed'
test "$(cat /etc/gantry/*.conf)" = "$before"
"#;

/// Options of `cargo xtask walkthrough`.
#[derive(clap::Args)]
pub struct WalkthroughArgs {
    /// Build profile of `clusterctl`.
    #[arg(long, value_enum, default_value_t = Profile::Dev)]
    profile: Profile,
    /// As `cargo xtask test` does it: use `clusterctl` as it is, and take any time, since other tests run meanwhile.
    #[arg(long)]
    short: bool,
}

/// Builds `clusterctl` and runs the page in namespaces.
pub fn run(args: &WalkthroughArgs) -> anyhow::Result<ExitCode> {
    let Some(scratch) = namespace::current_scratch() else {
        SshMachines::download()?;
        if !args.short {
            cargo::build(&["clusterctl"], args.profile)?;
        }
        let args: Vec<_> = std::env::args_os().skip(1).collect();
        let status = namespace::run_inside(&args)?;
        return Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE });
    };
    namespace::initialize()?;
    let page = fs::read_to_string(cargo::root().join(PAGE)).with_context(|| format!("cannot read {PAGE}"))?;
    let machines =
        SshMachines::boot(MACHINES, &cargo::programs_dir(args.profile).join("clusterctl"), &scratch)?;
    for name in &machines.names {
        machines.shell(&format!(
            "machine {name} run 'install /dev/stdin /usr/local/bin/clusterctl' <bin/clusterctl"
        ))?;
    }
    let mut reader = PageReader { machines, values: Default::default() };
    let (blocks, began) = (blocks(&page), Instant::now());
    for block in &blocks {
        ensure!(!stop::requested(), "interrupted");
        reader.run(block)?;
    }
    let took = began.elapsed();
    reader.run(&Block { machine: NetworkNode(0), script: AFTERWARDS.to_owned() })?;
    reader.check_as_stranger()?;
    println!("all {} blocks of {PAGE} have worked, in {} s", blocks.len(), took.as_secs());
    ensure!(args.short || took <= TIME_MAX, "that is more than {} s", TIME_MAX.as_secs());
    Ok(ExitCode::SUCCESS)
}

/// Commands of the page, and the machine that runs them.
#[derive(Debug, PartialEq, Eq)]
struct Block {
    machine: NetworkNode,
    script: String,
}

/// Returns the blocks of a page that name their machine.
fn blocks(page: &str) -> Vec<Block> {
    let (mut blocks, mut machine, mut lines) = (Vec::new(), None, page.lines());
    while let Some(line) = lines.next() {
        let named = line.strip_prefix("On ").and_then(|line| line.strip_suffix(':')?.strip_prefix(ADDRESSES));
        if let Some(number) = named.and_then(|number| number.parse::<u8>().ok()) {
            machine = Some(NetworkNode(number - 1));
        } else if line == "```sh" {
            let script: Vec<&str> = lines.by_ref().take_while(|line| *line != "```").collect();
            let script = script.join("\n");
            blocks.extend(machine.take().map(|machine| Block { machine, script }));
        }
    }
    blocks
}

/// Returns the ports that wait for connections of other machines, except the port of DNS, which answers every client. `table` is
/// a table of the kernel (`/proc/PID/net/tcp`).
fn listening(table: &str) -> impl Iterator<Item = u16> {
    table.lines().filter_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let (address, port) = fields.get(1)?.split_once(':')?;
        // Addresses are written backwards.
        let is_open = fields.get(3) == Some(&"0A") && !address.ends_with("7F");
        u16::from_str_radix(port, 16).ok().filter(|port| is_open && *port != DNS)
    })
}

/// Returns the status with which a port answers a program that accepts any certificate and sends no token; 0 if it does not speak
/// the protocol.
fn answer_to_stranger(address: SocketAddr, scheme: &str, path: &str) -> anyhow::Result<u16> {
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--insecure", "--noproxy", "*", "--max-time", "20", "--output", "/dev/null"]);
    curl.args(["--write-out", "%{http_code}", &format!("{scheme}://{address}{path}")]);
    let output = curl.output().context("cannot run curl")?;
    String::from_utf8_lossy(&output.stdout).trim().parse().context("curl has printed no status")
}

/// Returns the last word that begins with `start`, or the one after it if `start` is a whole word.
fn printed<'a>(text: &'a str, start: &str) -> Option<&'a str> {
    let word = &text[text.rfind(start)?..];
    word.strip_prefix(start).filter(|_| start.ends_with(' ')).unwrap_or(word).split_whitespace().next()
}

/// Follows the page as its reader would.
struct PageReader {
    machines: SshMachines,
    /// The latest value of each kind.
    values: [Option<String>; 4],
}

impl PageReader {
    /// Runs a block on its machine, and takes note of the values that it prints.
    fn run(&mut self, block: &Block) -> anyhow::Result<()> {
        let (name, script) =
            (&self.machines.names[usize::from(block.machine.0)], self.with_values(&block.script)?);
        println!("\n{name}$ {script}");
        let logs = || self.machines.on(name, "journalctl --lines 30 --unit 'gantry-*'").unwrap_or_default();
        let text = self
            .machines
            .on(name, &script)
            .with_context(|| format!("a block of {PAGE} has failed:\n{}", logs()))?;
        print!("{text}");
        for ((start, _), value) in VALUES.iter().zip(&mut self.values) {
            *value = printed(&text, start).map(str::to_owned).or(value.take());
        }
        Ok(())
    }

    /// Asks each TCP port of all machines as a stranger, and prints the answers. Only `/ping` of the masters may succeed.
    fn check_as_stranger(&self) -> anyhow::Result<()> {
        println!("\nanswers to strangers; 0 is none");
        println!(
            "{:20}{}",
            "port",
            STRANGER_REQUESTS.map(|(scheme, path)| format!("{scheme:>7}:{path:9}")).concat()
        );
        let mut pings = 0;
        for (node, name) in (0..MACHINES).map(NetworkNode).zip(&self.machines.names) {
            let tables = self.machines.on(name, "cat /proc/net/tcp*")?;
            for port in listening(&tables).collect::<BTreeSet<u16>>() {
                let address = SocketAddr::from((node.ip(), port));
                let mut answers = [0; 4];
                for (answer, (scheme, path)) in answers.iter_mut().zip(STRANGER_REQUESTS) {
                    *answer = answer_to_stranger(address, scheme, path)?;
                }
                println!(
                    "{:20}{}",
                    address.to_string(),
                    answers.map(|answer| format!("{answer:>17}")).concat()
                );
                let is_closed = answers[2..].iter().all(|status| *status == 0 || *status >= 400);
                ensure!(is_closed, "{address} answers a stranger");
                pings += usize::from(answers[..2] == [200, 200]);
            }
        }
        ensure!(pings == MASTERS, "{pings} of {MASTERS} masters answer /ping");
        Ok(())
    }

    /// Puts tokens and the addresses of this network in place of those of the page.
    fn with_values(&self, script: &str) -> anyhow::Result<String> {
        let mut script = script.to_owned();
        for ((_, placeholder), value) in VALUES.iter().zip(&self.values) {
            if script.contains(placeholder) {
                let value = value.as_ref().with_context(|| format!("no {placeholder} was printed before"))?;
                script = script.replace(placeholder, value);
            }
        }
        for node in (0..MACHINES).map(NetworkNode) {
            script = script.replace(&format!("{ADDRESSES}{}", node.0 + 1), &node.ip().to_string());
        }
        Ok(script)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_value_of_a_kind_is_found() {
        let text = "fingerprint 0a1b\ngantry-agent-1\ngantry-agent-2 (any number)";
        assert_eq!(printed(text, "fingerprint "), Some("0a1b"));
        assert_eq!(printed(text, "gantry-agent-"), Some("gantry-agent-2"));
        assert_eq!(printed(text, "gantry-master-"), None);
    }

    #[test]
    fn ports_that_wait_for_connections_are_found() {
        let table = "  sl  local_address rem_address   st tx_queue\n   0: 0100000A:1F90 00000000:0000 0A 00000000\n   \
                     1: 0100000A:13BA 0200000A:1F90 01 00000000\n   2: 0300007F:1F91 00000000:0000 0A 00000000\n   \
                     3: 0100000A:0035 00000000:0000 0A 00000000\n";
        assert_eq!(listening(table).collect::<Vec<_>>(), [8080]);
    }

    #[test]
    fn the_page_names_the_machine_of_each_block() {
        let page = fs::read_to_string(cargo::root().join(PAGE)).unwrap();
        let blocks = blocks(&page);
        assert_eq!(blocks.len(), page.lines().filter(|line| *line == "```sh").count());
        assert!(blocks[0].script.starts_with("clusterctl init ") && blocks[0].machine == NetworkNode(0));
        for node in (0..4).map(NetworkNode) {
            assert!(blocks.iter().any(|block| block.machine == node), "{node:?}");
        }
        assert!(!page.contains("--insecure ") && !page.contains("--insecure\n"), "strangers are not served");
    }
}
