//! Tests that clients which find tasks by DNS, and keep each answer for its TTL, see no failed request while the tasks
//! are replaced and moved, and while an agent, the leader and a machine are lost: a short form of `cargo xtask load`. It
//! runs in namespaces of its own and needs root.

use faults::load::{LoadArgs, run_events};
use gantry_tests::in_namespace;
use harness::programs_dir;

/// Few clients are enough: each sends about a hundred requests a second. With a short TTL, tasks end sooner after they have left
/// DNS, and less time has to pass between two events.
const OPTIONS: LoadArgs =
    LoadArgs { connections: 8, instances: 3, kill_delay: None, dns_ttl: 1, events: Vec::new() };

#[test]
fn no_request_fails_during_upgrades_drains_and_losses() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let programs = programs_dir()?;
        let server = format!("exec {} serve", programs.join("actor").display());
        for report in run_events(&OPTIONS, &programs, scratch, &server)? {
            assert_eq!(report.violation(), None);
            assert!(report.load.succeeded >= 100, "{report:?}");
        }
        Ok(())
    })
}
