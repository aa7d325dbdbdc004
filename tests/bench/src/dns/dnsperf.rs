//! `dnsperf` as the client: asks the questions of a file, and reports what came back.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};

/// Clients, each with a port of its own.
const CLIENTS: usize = 16;
/// Maximum number of questions that wait for their answers, of all clients together.
const OUTSTANDING: usize = 256;

/// What one run has measured.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct DnsLoad {
    /// Number of answers.
    pub(super) answers: f64,
    /// Number of questions without an answer, and of answers with an error code.
    pub(super) failures: f64,
    pub(super) answers_per_second: f64,
    /// Average size of an answer in bytes.
    pub(super) answer_bytes: f64,
}

/// Asks `server` the questions for some seconds, with this number of threads.
pub(super) fn run(
    server: SocketAddr,
    questions: &Path,
    seconds: u64,
    threads: usize,
    processors: &str,
) -> anyhow::Result<DnsLoad> {
    let mut command = Command::new("taskset");
    command.args(["-c", processors, "dnsperf", "-d"]).arg(questions);
    for (option, value) in [
        ("-s", server.ip().to_string()),
        ("-p", server.port().to_string()),
        ("-l", seconds.to_string()),
        ("-c", CLIENTS.to_string()),
        ("-q", OUTSTANDING.to_string()),
        ("-T", threads.to_string()),
    ] {
        command.args([option, &value]);
    }
    let output = command.output().context("cannot run taskset")?;
    let text = String::from_utf8_lossy(&output.stdout);
    ensure!(output.status.success(), "dnsperf: {text}{}", String::from_utf8_lossy(&output.stderr));
    parse(&text).with_context(|| format!("dnsperf printed something else:\n{text}"))
}

/// Parses the statistics at the end of the output.
fn parse(text: &str) -> Option<DnsLoad> {
    let after = |key: &str| text.lines().find_map(|line| Some(line.split_once(key)?.1.trim()));
    let number = |text: &str| text.split([' ', ',']).next()?.parse::<f64>().ok();
    let codes = after("Response codes:")?.split(", ").filter(|code| !code.starts_with("NOERROR"));
    let errors = codes.filter_map(|code| number(code.split_once(' ')?.1));
    Some(DnsLoad {
        answers: number(after("Queries completed:")?)?,
        failures: number(after("Queries lost:")?)? + errors.sum::<f64>(),
        answers_per_second: number(after("Queries per second:")?)?,
        answer_bytes: number(after("Average packet size:")?.split_once("response ")?.1)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_statistics_of_dnsperf_are_read() {
        let text = "Statistics:\n\n  Queries sent:         1000\n  Queries completed:    990 (99.00%)\n  \
                    Queries lost:         10 (1.00%)\n\n  Response codes:       NOERROR 980 (98.99%), \
                    NXDOMAIN 7 (0.71%), SERVFAIL 3 (0.30%)\n  Average packet size:  request 40, response 57\n  \
                    Run time (s):         0.5\n  Queries per second:   1980.000000\n";
        let expected =
            DnsLoad { answers: 990.0, failures: 20.0, answers_per_second: 1980.0, answer_bytes: 57.0 };
        assert_eq!(parse(text), Some(expected));
        assert_eq!(parse("dnsperf: command not found"), None);
    }
}
