//! Shows how long snapshots blocked the log of each master, according to its `/metrics`.

use std::net::SocketAddr;

use anyhow::Context;
use client::{Method, RestConnection};

/// Pauses of one master since it was started, in seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct SnapshotPauses {
    snapshots: u64,
    /// Longest time for which a snapshot blocked the log.
    longest_hold: f64,
    longest_iteration: f64,
    longest_during_snapshot: f64,
}

impl SnapshotPauses {
    /// Parses the text format of Prometheus.
    fn parse(text: &str) -> Self {
        let mut pauses = Self::default();
        for (name, value) in text.lines().filter_map(|line| line.rsplit_once(' ')) {
            let value = value.parse::<f64>().unwrap_or_default();
            match name {
                "gantry_snapshots_total" => pauses.snapshots = value as u64,
                "gantry_snapshot_hold_seconds_max" => pauses.longest_hold = value,
                "gantry_log_turn_seconds_max{snapshot=\"none\"}" => pauses.longest_iteration = value,
                "gantry_log_turn_seconds_max{snapshot=\"writing\"}" => pauses.longest_during_snapshot = value,
                _ => {}
            }
        }
        pauses
    }

    fn line(&self) -> String {
        let [held, turn, writing] = [self.longest_hold, self.longest_iteration, self.longest_during_snapshot]
            .map(|seconds| seconds * 1e3);
        format!(
            "{} snapshots, which blocked the log for at most {held:.1} ms; longest iteration {writing:.1} \
             ms while one was written, {turn:.1} ms otherwise",
            self.snapshots
        )
    }
}

/// Prints the pauses of all masters.
pub(super) async fn print(phase: &str, masters: impl Iterator<Item = SocketAddr>) -> anyhow::Result<()> {
    for (number, master) in masters.enumerate() {
        let mut rest = RestConnection::open(master).await?;
        let (status, body) = rest.send(Method::GET, "/metrics", String::new()).await?;
        anyhow::ensure!(status.is_success(), "GET /metrics: {status}");
        let text = std::str::from_utf8(&body).context("/metrics is not valid UTF-8")?;
        println!("{phase}: master {}: {}", number + 1, SnapshotPauses::parse(text).line());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_pauses_are_read_from_metrics() {
        let text = "# TYPE gantry_snapshots_total counter\ngantry_snapshots_total 3\n\
                    gantry_snapshot_hold_seconds_max 0.004\n\
                    gantry_log_turn_seconds_max{snapshot=\"none\"} 0.0301\n\
                    gantry_log_turn_seconds_max{snapshot=\"writing\"} 0.02\n";
        let pauses = SnapshotPauses::parse(text);
        assert_eq!(
            pauses,
            SnapshotPauses {
                snapshots: 3,
                longest_hold: 0.004,
                longest_iteration: 0.0301,
                longest_during_snapshot: 0.02
            }
        );
        let line = "3 snapshots, which blocked the log for at most 4.0 ms; longest iteration 20.0 ms while \
        one was written, 30.1 ms otherwise";
        assert_eq!(pauses.line(), line);
    }
}
