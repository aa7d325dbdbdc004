//! Notices that Docker's default bridge or its firewall rules are gone. The Engine sets both up only when it starts, and goes on
//! answering without them.

use std::net::IpAddr;
use std::time::Duration;

use parking_lot::MutexGuard;
use spec::wire::MachineConditions;
use system::tasks::spawn_blocking;
use tokio::net::UnixStream;
use tokio::time::timeout;

use super::{DockerRuntime, network};
use crate::host::programs::run;
use crate::task::{RuntimeError, RuntimeNetworks};

/// A slow look must not count as an Engine that does not answer. The last findings stay.
const LOOK_MAX: Duration = Duration::from_secs(3);
/// How the Engine's reason begins when it cannot connect a container. Apps can write later parts of it.
const NETWORK_ERRORS: [&str; 3] = [
    "driver failed programming external connectivity",
    "failed to create endpoint",
    "failed to set up container networking",
];
const NO_RULES: &str = "Docker's firewall rules are gone, as after `nft flush ruleset`, so containers behind its bridge neither \
                        publish ports nor reach other machines. Restarting Docker brings them back";
const NO_BRIDGE: &str = "containers cannot resolve names of the cluster, because Docker has no default bridge. Start Docker without \
                         `--bridge none` and restart the agent, or start the agent with --resolver-ip and an address of the machine \
                         other than loopback";

/// What the last look has found.
#[derive(Debug, Default)]
pub(super) struct BridgeFindings {
    is_switched_off: bool,
    /// The id of the default network, which is new after each start of the Engine.
    network: Option<String>,
    /// The address of the bridge, if the machine does not have it.
    missing_address: Option<IpAddr>,
    /// Whether this Engine keeps rules at all: `--iptables=false` turns them off.
    keeps_rules: bool,
    /// Whether they are gone, and a container has needed them. Otherwise containers on other networks may still start.
    lacks_rules: bool,
}

impl BridgeFindings {
    fn fault(&self) -> Option<String> {
        let missing = self.missing_address.map(|address| {
            format!(
                "Docker's bridge (docker0, {address}) is gone, so containers resolve no names and publish no ports. Restarting \
                 Docker brings it back"
            )
        });
        missing.or_else(|| self.lacks_rules.then(|| NO_RULES.to_owned()))
    }

    /// Adds the findings to what follows from the kind of the engine.
    pub(super) fn add_to(&self, engine: MachineConditions) -> MachineConditions {
        let dns = engine.dns.or_else(|| self.is_switched_off.then(|| NO_BRIDGE.to_owned()));
        MachineConditions { docker: self.fault(), dns, ..engine }
    }
}

impl DockerRuntime {
    pub(super) fn bridge_findings(&self) -> MutexGuard<'_, BridgeFindings> {
        self.bridge_findings.lock()
    }

    /// Whether the Engine keeps a bridge in the agent's network namespace. Only root can tell.
    pub(crate) async fn has_local_bridge(&self) -> bool {
        let namespace = |process: &str| std::fs::read_link(format!("/proc/{process}/ns/net")).ok();
        let connection = UnixStream::connect(&self.exec_transport.version.socket).await.ok();
        let of_engine = connection.and_then(|stream| namespace(&stream.peer_cred().ok()?.pid()?.to_string()));
        !self.engine.is_podman
            && !self.engine.is_rootless
            && of_engine.is_some()
            && of_engine == namespace("self")
    }

    /// Updates the findings. `failure` is the reason why a container has just not been connected.
    pub(super) async fn look_at_bridge(&self, failure: Option<&str>) {
        let looking = async {
            if !self.has_local_bridge().await {
                return None;
            }
            let Some(bridge) = self.find_network(network::BRIDGE).await.ok()? else {
                *self.bridge_findings() =
                    BridgeFindings { is_switched_off: true, ..BridgeFindings::default() };
                return None;
            };
            let address = bridge.ipam.and_then(|ipam| ipam.config?.into_iter().find_map(network::gateway));
            let has_rules = spawn_blocking(has_rules).await.ok().flatten();
            let is_needed =
                has_rules == Some(false) && (failure.is_some() || self.bridge_namespace().await.is_some());
            let mut findings = self.bridge_findings();
            if findings.network != bridge.id {
                *findings = BridgeFindings { network: bridge.id, ..BridgeFindings::default() };
            }
            findings.missing_address = address.filter(|address| !dns::has_address(*address));
            let has_rules = has_rules?;
            findings.keeps_rules |=
                has_rules || failure.is_some_and(|reason| reason.contains("iptables failed"));
            findings.lacks_rules = findings.keeps_rules && !has_rules && (is_needed || findings.lacks_rules);
            Some(())
        };
        let _keeps_last_findings = timeout(LOOK_MAX, looking).await;
    }

    /// Puts a launch that has failed for want of the bridge or the rules down to the machine.
    pub(super) async fn with_bridge_fault<T>(
        &self,
        result: Result<T, RuntimeError>,
    ) -> Result<T, RuntimeError> {
        match result {
            Err(RuntimeError::Failed(reason))
                if NETWORK_ERRORS.iter().any(|start| reason.starts_with(start)) =>
            {
                self.look_at_bridge(Some(&reason)).await;
                Err(self
                    .bridge_findings()
                    .fault()
                    .map_or(RuntimeError::Failed(reason), RuntimeError::Unavailable))
            }
            result => result,
        }
    }
}

/// Whether the machine has Docker's rules, of either firewall backend; `None` if `iptables` fails or hangs.
fn has_rules() -> Option<bool> {
    for (table, chain) in [("nat", "PREROUTING"), ("filter", "FORWARD")] {
        match run("iptables", &["-w", "2", "-t", table, "-S", chain], "") {
            Ok(rules) if rules.contains("-j DOCKER") => {}
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => return None,
            _ => return Some(run("nft", &["list", "table", "ip", "docker-bridges"], "").is_ok()),
        }
    }
    Some(true)
}
