//! Fuzz targets. Each is a function that takes any bytes and panics if the code under test violates a
//! promise. `cargo xtask fuzz` runs them under libFuzzer; the test `corpus` runs them on the known inputs.
//!
//! The known inputs of a target are those that our own encoders write (`FuzzTarget::examples`) and the lines
//! of `corpus/NAME.txt`, each of which is one input, escaped as in a Rust string literal. To keep a finding,
//! add its line.

mod archive;
mod certificates;
mod cluster;
mod compose_files;
mod dns_messages;
mod documents;
mod groups;
mod log_batches;
mod memory;
mod messages;
mod pages;
mod raft_messages;
mod request_spools;
mod rest;
mod route_rules;
mod slurm_commands;
mod stored;

use std::path::Path;

/// Memory in bytes that a target may use at once, in addition to the share for its input.
const MEMORY_MAX: usize = 64 << 20;
/// Memory in bytes that a target may use for each byte of its input.
const MEMORY_PER_BYTE: usize = 4 << 10;

/// A fuzz target for one parser of external input.
#[derive(Clone, Copy, Debug)]
pub struct FuzzTarget {
    /// Name on the command line and of the corpus file.
    pub name: &'static str,
    run: fn(&[u8]),
    examples: fn() -> Vec<Vec<u8>>,
}

/// All targets.
pub const TARGETS: &[FuzzTarget] = &[
    FuzzTarget { name: "app", run: documents::app, examples: documents::examples },
    FuzzTarget { name: "job", run: documents::job, examples: documents::jobs },
    FuzzTarget { name: "deploy", run: documents::deploy, examples: documents::deployments },
    FuzzTarget { name: "compose", run: compose_files::project, examples: compose_files::examples },
    FuzzTarget { name: "slurm", run: slurm_commands::script_or_options, examples: slurm_commands::examples },
    FuzzTarget { name: "group", run: groups::group, examples: groups::examples },
    FuzzTarget { name: "rest", run: rest::requests, examples: rest::examples },
    FuzzTarget { name: "registry", run: documents::registry, examples: documents::registries },
    FuzzTarget { name: "selector", run: documents::selector, examples: documents::selectors },
    FuzzTarget { name: "route-rules", run: route_rules::read, examples: route_rules::examples },
    FuzzTarget { name: "dns-query", run: dns_messages::query, examples: dns_messages::queries },
    FuzzTarget { name: "dns-reply", run: dns_messages::reply, examples: dns_messages::replies },
    FuzzTarget { name: "agent", run: messages::of_agent, examples: messages::agent_examples },
    FuzzTarget { name: "master", run: messages::of_master, examples: messages::master_examples },
    FuzzTarget { name: "peer", run: messages::of_peer, examples: messages::peer_examples },
    FuzzTarget { name: "certificate", run: certificates::of_node, examples: certificates::examples },
    FuzzTarget { name: "raft", run: raft_messages::messages, examples: raft_messages::examples },
    FuzzTarget { name: "archive", run: archive::unpack, examples: archive::examples },
    FuzzTarget { name: "volume", run: archive::restore, examples: archive::volume_examples },
    FuzzTarget { name: "pages", run: pages::receive, examples: pages::examples },
    FuzzTarget { name: "log-batch", run: log_batches::decode, examples: log_batches::examples },
    FuzzTarget { name: "request-spool", run: request_spools::read, examples: request_spools::examples },
    FuzzTarget { name: "log", run: stored::log, examples: stored::log_examples },
    FuzzTarget { name: "snapshot", run: stored::snapshot, examples: stored::snapshot_examples },
    FuzzTarget { name: "backup", run: stored::backup, examples: stored::backup_examples },
];

impl FuzzTarget {
    /// Runs the target on one input. Panics if it used too much memory.
    pub fn check(&self, input: &[u8]) {
        let peak = memory::peak(|| (self.run)(input));
        let allowed = MEMORY_MAX + input.len() * MEMORY_PER_BYTE;
        assert!(
            peak <= allowed,
            "{} used {peak} bytes of memory for an input of {} bytes",
            self.name,
            input.len()
        );
    }

    /// Returns the known inputs: the examples, and the lines of the corpus.
    pub fn inputs(&self) -> Vec<Vec<u8>> {
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus").join(self.name).with_extension("txt");
        let text = std::fs::read_to_string(&file).unwrap_or_default();
        let kept =
            text.lines().map(|line| unescape(line).unwrap_or_else(|| panic!("{}: {line}", file.display())));
        (self.examples)().into_iter().chain(kept).collect()
    }
}

/// Decodes a line that [`slice::escape_ascii`] wrote; `None` if it is invalid.
pub fn unescape(line: &str) -> Option<Vec<u8>> {
    let (mut bytes, mut rest) = (Vec::new(), line.bytes());
    while let Some(byte) = rest.next() {
        bytes.push(match byte {
            b'\\' => match rest.next()? {
                b'n' => b'\n',
                b'r' => b'\r',
                b't' => b'\t',
                b'x' => {
                    let digits = [rest.next()?, rest.next()?];
                    u8::from_str_radix(std::str::from_utf8(&digits).ok()?, 16).ok()?
                }
                quoted @ (b'\\' | b'\'' | b'"') => quoted,
                _ => return None,
            },
            plain => plain,
        });
    }
    Some(bytes)
}
