//! The workloads of the placement benchmarks. Their demands depend on the number of agents, not on existing
//! tasks.

use serde_json::{Value, json};

use super::bench_cluster::{BenchCluster, app_document};

/// Maximum number of apps of a workload.
const APPS_MAX: usize = 10_000;

/// A workload to place.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum WorkloadShape {
    /// One app with many tasks.
    Identical,
    /// Apps with one task each, all with different resources.
    Different,
    /// One app with one task per agent, with the constraint UNIQUE.
    Unique,
    /// One app spread evenly over racks.
    Racks,
    /// One app spread evenly over hosts.
    Hosts,
    /// Apps with ten tasks each, spread evenly over racks and never two on one host.
    SmallSpread,
    /// Apps with one task each, in a cluster where one agent in fifty has free resources.
    NearlyFull,
    /// Apps with one task each, all different, that fit on no agent.
    NothingFits,
}

impl WorkloadShape {
    /// All workloads.
    pub const ALL: [Self; 8] = [
        Self::Identical,
        Self::Different,
        Self::Unique,
        Self::Racks,
        Self::Hosts,
        Self::SmallSpread,
        Self::NearlyFull,
        Self::NothingFits,
    ];

    /// Returns the name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Identical => "identical",
            Self::Different => "different",
            Self::Unique => "unique",
            Self::Racks => "racks",
            Self::Hosts => "hosts",
            Self::SmallSpread => "small-spread",
            Self::NearlyFull => "nearly-full",
            Self::NothingFits => "nothing-fits",
        }
    }

    /// Returns whether the workload defines the tasks that run before it.
    pub fn is_prepared(self) -> bool {
        matches!(self, Self::NearlyFull | Self::NothingFits)
    }

    /// Returns the cluster with the tasks that run before the measurement.
    pub fn prepared(self, mut cluster: BenchCluster) -> anyhow::Result<BenchCluster> {
        if self.is_prepared() {
            // Tasks that leave one free core on each agent, except on every fiftieth.
            let agents = cluster.state.agents.len();
            let filler = app_document("/filler", agents, json!({"cpus": 31, "mem": 100_000}));
            cluster.fill(filler, 1, |n| n % 50 != 49)?;
        }
        Ok(cluster)
    }

    /// Returns the apps. In the end every agent has some tasks, or the free resources are used up.
    pub fn apps(self, agents: usize) -> Box<dyn Iterator<Item = Value>> {
        let one = |count, changes| -> Box<dyn Iterator<Item = Value>> {
            Box::new(std::iter::once(app_document("/app", count, changes)))
        };
        let many = |count: usize, of: fn(usize) -> Value| -> Box<dyn Iterator<Item = Value>> {
            Box::new((0..count).map(of))
        };
        match self {
            Self::Identical => one(2 * agents, json!({})),
            Self::Different => many(agents.min(APPS_MAX), different),
            Self::Unique => one(agents, json!({"constraints": [["hostname", "UNIQUE"]]})),
            Self::Racks => one(2 * agents, json!({"constraints": [["rack", "GROUP_BY"]]})),
            Self::Hosts => one(2 * agents, json!({"constraints": [["hostname", "GROUP_BY"]]})),
            Self::SmallSpread => many((agents / 5).min(APPS_MAX), |n| {
                let rules = json!([["rack", "GROUP_BY"], ["hostname", "UNIQUE"]]);
                app_document(&format!("/s{n}"), 10, json!({"constraints": rules}))
            }),
            Self::NearlyFull => many((agents / 5).min(APPS_MAX), |n| {
                app_document(&format!("/n{n}"), 1, json!({"cpus": 1.1 + (n % 1000) as f64 / 1000.0}))
            }),
            Self::NothingFits => {
                many(1_000, |n| app_document(&format!("/x{n}"), 1, json!({"cpus": 33.0 + n as f64 / 1000.0})))
            }
        }
    }
}

fn different(n: usize) -> Value {
    let (cpus, mem) = (0.1 + (n % 997) as f64 / 1000.0, 64 + n % 1499);
    app_document(&format!("/d{n}"), 1, json!({"cpus": cpus, "mem": mem}))
}
