//! The frameworks for distributed programs whose instances Gantry connects with each other.

use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::model::Job;
use crate::app::{App, NetworkMode, PortDefinition, Protocol};
use crate::limits::ROLES_MAX;
use crate::validation::violation::Violation;

/// The label of the port that each instance of a job with a framework gets after those of its role, which have no labels.
const PORT_LABEL: &str = "GANTRY_FRAMEWORK";

/// What the instances of a gang use to find each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Framework {
    /// `torch.distributed` with `env://`, or `torchrun`.
    Pytorch,
    /// MPICH, and other implementations of MPI that are started by Hydra.
    Mpi,
    /// The parameter server of MXNet and others.
    PsLite,
}

impl Framework {
    /// The names of all frameworks.
    pub const NAMES: [&'static str; 3] = ["pytorch", "mpi", "ps-lite"];

    /// The roles of a job of ps-lite, in their order.
    pub const PS_LITE_ROLES: [&'static str; 3] = ["scheduler", "server", "worker"];

    /// Adds the port at which the framework listens to the definition of a role.
    pub(super) fn add_port(self, app: &mut App) {
        let labels = [(PORT_LABEL.to_owned(), self.name().to_owned())].into();
        let port = PortDefinition { labels, name: None, port: 0, protocol: Protocol::Tcp };
        app.port_definitions.iter_mut().for_each(|ports| ports.push(port.clone()));
    }

    /// Returns the rules of the framework that a job violates.
    pub(super) fn violations(self, job: &Job) -> Vec<Violation> {
        let runs: Vec<_> = job.roles.iter().take(ROLES_MAX).map(|role| role.run(&job.run)).collect();
        let names = job.roles.iter().map(|role| &*role.name);
        let has_roles = match self {
            Self::Pytorch => (!runs.is_empty(), "needs roles, such as one named worker"),
            Self::Mpi => (
                matches!(&runs[..], [run] if run.cmd.is_some() || !run.args.is_empty()),
                "needs exactly one role, with a command",
            ),
            Self::PsLite => (
                names.eq(Self::PS_LITE_ROLES) && job.roles[0].instances == 1,
                "needs the roles scheduler, server and worker, in this order, and one scheduler",
            ),
        };
        let mut networks = runs.iter().flat_map(|run| &run.networks);
        let is_on_host = networks.all(|network| network.mode == NetworkMode::Host);
        let broken =
            [has_roles, (is_on_host, "needs the network of the host")].into_iter().filter(|rule| !rule.0);
        broken
            .map(|(_, message)| Violation::new("/framework", format!("{} {message}", self.name())))
            .collect()
    }

    /// Returns the name of the framework.
    pub fn name(self) -> &'static str {
        Self::NAMES[self as usize]
    }
}

impl FromStr for Framework {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let found = [Self::Pytorch, Self::Mpi, Self::PsLite].into_iter().find(|it| it.name() == name);
        found.ok_or_else(|| format!("expected one of {}", Self::NAMES.join(", ")))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::job::create;
    use base::ids::RunId;

    fn document(framework: &str, roles: &[&str]) -> Value {
        let roles: Vec<_> = roles.iter().map(|name| json!({"name": name})).collect();
        let mut job = json!({"id": "a", "framework": framework, "run": {"cpus": 1, "mem": 32, "disk": 0, "cmd": "true"}});
        if !roles.is_empty() {
            job["roles"] = json!(roles);
        }
        job
    }

    fn has_framework(app: &crate::app::App) -> bool {
        app.port_definitions.iter().flatten().any(|port| port.labels.contains_key(super::PORT_LABEL))
    }

    #[test]
    fn a_framework_needs_its_roles_and_the_network_of_the_host() {
        for (framework, roles, is_valid) in [
            ("pytorch", &["chief", "worker"][..], true),
            ("pytorch", &[], false),
            ("mpi", &["worker"], true),
            ("mpi", &["chief", "worker"], false),
            ("ps-lite", &["scheduler", "server", "worker"], true),
            ("ps-lite", &["server", "scheduler", "worker"], false),
            ("ps-lite", &[], false),
            ("other", &["worker"], false),
        ] {
            assert_eq!(create(&document(framework, roles)).is_ok(), is_valid, "{framework} {roles:?}");
        }
        let mut job = document("pytorch", &["worker"]);
        job["run"]["docker"] = json!({"image": "a"});
        assert!(create(&job).is_ok());
        job["run"]["networks"] = json!([{"mode": "container/bridge"}]);
        assert!(create(&job).is_err());
    }

    #[test]
    fn a_framework_adds_a_port_and_is_hidden_from_metronome_clients() {
        let mut job = create(&document("pytorch", &["worker"])).unwrap();
        let run = RunId::lowest(job.id.clone());
        let app = job.role_definition(&run, 0);
        assert!(has_framework(&app) && app.ports().len() == 1);
        assert_eq!(job.without_extensions().framework, None);
        job.framework = None;
        assert!(!has_framework(&job.role_definition(&run, 0)));
    }
}
