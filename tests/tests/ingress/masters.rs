//! Three masters of a cluster with a CA. ACME needs one, and without one each new leader replaces the local CA of the routes.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context, ensure};
use harness::{Daemon, MasterAddresses, ProcessCluster, RestClient, add_master_args, wait_until};
use serde_json::Value;

/// With these options the API still answers plain HTTP.
const TLS: [&str; 2] = ["--tls=prefer", "--insecure"];

/// Returns `--token` with a new join token for `role`.
pub fn token_option(master: &impl RestClient, role: &str) -> anyhow::Result<String> {
    let path = format!("/v1/join-tokens?role={role}");
    let created = wait_until("a token", || master.request_ok("POST", &path, &Value::Null))?;
    Ok(format!("--token={}", created["token"].as_str().context("no token")?))
}

/// Starts three masters, and returns them with the addresses of their APIs.
pub fn start_masters(
    cluster: &mut ProcessCluster,
    rpc_ip: Ipv4Addr,
) -> anyhow::Result<Vec<(SocketAddr, Daemon)>> {
    cluster.at.rpc.set_ip(rpc_ip.into());
    cluster.master_args = TLS.map(str::to_owned).into();
    let mut masters = vec![(cluster.at.http, cluster.master()?)];
    for name in ["m2", "m3"] {
        let (mut at, mut command) = (MasterAddresses::free()?, cluster.clusterctl(&[])?);
        at.rpc.set_ip(rpc_ip.into());
        add_master_args(&mut command, name, &cluster.path(name), &at).args(TLS);
        command.args([format!("--join={}", cluster.at.rpc), token_option(cluster, "master")?]);
        masters.push((at.http, Daemon::start(&mut command, &cluster.path(&format!("{name}.log")))?));
    }
    wait_until("three voters", || {
        let list = cluster.get("/v2/masters")?;
        let masters = list["masters"].as_array().into_iter().flatten();
        ensure!(masters.filter(|master| master["role"] == "voter").count() == 3, "{list}");
        Ok(())
    })?;
    Ok(masters)
}
