//! Keeps a saved context in step with the machines of its cluster, whoever has added or removed them.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use api::{MachineChange, MachineInfo, MachineList};
use client::{MasterClient, Method};
use tokio::time::timeout;

use super::{ACTIVE, Context, ENDPOINTS_MAX, Endpoint, Machine, Saved, find, parse_ssh};
use crate::host::ssh::SshAddress;

/// The most that a command which has done its work waits for the list.
const ASIDE_TIMEOUT: Duration = Duration::from_secs(3);

/// Lists the machines.
pub async fn machine_list(master: &MasterClient) -> anyhow::Result<MachineList> {
    Ok(master.get("/v1/machines").await?)
}

/// Returns the context as it is with these machines, and saves that if it is a saved one.
pub fn follow(context: &Context, list: &MachineList) -> anyhow::Result<Context> {
    let new = followed(context, list);
    if new != *context && find(&context.name)?.as_ref() == Some(context) {
        Saved::update(|saved| saved.get(&context.name).map(|saved| *saved = followed(saved, list)))?;
    }
    Ok(new)
}

/// Has the context in use follow. If that fails, the next command tries again.
pub(crate) async fn follow_active(master: &MasterClient) {
    if let Some(context) =
        ACTIVE.get().filter(|active| find(&active.name).is_ok_and(|saved| saved.as_ref() == Some(active)))
        && !master.is_reading_copies()
        && let Ok(Ok(list)) = timeout(ASIDE_TIMEOUT, machine_list(master)).await
    {
        let _may_be_read_only = follow(context, &list);
    }
}

/// Tells the cluster the SSH addresses that it lacks, and the `newer` ones.
pub(crate) async fn record_addresses(context: &Context, newer: &[String]) {
    let Ok(master) = context.addresses().map(|addresses| MasterClient::new(addresses, drop)) else { return };
    let Ok(list) = master.get::<MachineList>("/v1/machines").await else { return };
    for machine in &list.machines {
        let own = context.machines.iter().find(|own| has_address(machine, own.ip));
        if let Some(own) = own
            .filter(|own| machine.ssh.as_ref().is_none_or(|ssh| *ssh != own.ssh && newer.contains(&own.ssh)))
        {
            let change = serde_json::json!(MachineChange { ssh: Some(own.ssh.clone()), replaces: None });
            let _only_for_others =
                master.execute(Method::PATCH, &format!("/v1/machines/{}", machine.id), Some(&change)).await;
        }
    }
}

fn api_of(machine: &MachineInfo) -> Option<SocketAddr> {
    machine.master.as_ref()?.http.as_ref()?.parse().ok().filter(|at: &SocketAddr| !at.ip().is_unspecified())
}

fn has_address(machine: &MachineInfo, ip: IpAddr) -> bool {
    let mut all = machine.public_ips.iter().chain([&machine.ip]);
    all.any(|text| text.parse() == Ok(ip)) || api_of(machine).is_some_and(|api| api.ip() == ip)
}

fn ip_of(endpoint: &Endpoint) -> Option<IpAddr> {
    Some(endpoint.url.split_once("://")?.1.trim_end_matches('/').parse::<SocketAddr>().ok()?.ip())
}

/// The user's own SSH addresses stay. Those of new machines are the cluster's, with the user's login if that is the same everywhere.
fn followed(context: &Context, list: &MachineList) -> Context {
    let logins = context
        .machines
        .iter()
        .map(|machine| &machine.ssh)
        .chain(context.masters.iter().flat_map(|it| &it.ssh));
    let logins = Vec::from_iter(logins.filter_map(|ssh| parse_ssh(ssh).ok()));
    let login = logins.first().filter(|first| logins.iter().all(|other| other.user() == first.user()));
    let ssh_of = |machine: &MachineInfo| {
        let own = context.machines.iter().find(|own| has_address(machine, own.ip)).map(|own| own.ssh.clone());
        let adapted =
            |ssh: SshAddress| login.map_or(ssh.clone(), |login| ssh.with_user(login.user())).to_string();
        own.or_else(|| parse_ssh(machine.ssh.as_ref()?).ok().map(adapted))
    };
    let mut new = context.clone();
    let is_member = |ip: IpAddr| list.machines.iter().any(|machine| has_address(machine, ip));
    // A context that names no machine of the list reaches the cluster in a way of its own, such as through NAT.
    if context.machines.iter().any(|own| is_member(own.ip)) {
        new.machines.retain(|own| is_member(own.ip));
        for machine in &list.machines {
            if !new.machines.iter().any(|own| has_address(machine, own.ip)) {
                new.machines.extend(
                    ssh_of(machine).zip(machine.ip.parse().ok()).map(|(ssh, ip)| Machine { ssh, ip }),
                );
            }
        }
    }
    let masters = || list.machines.iter().filter(|machine| machine.master.is_some());
    let is_exact = |endpoint: &&Endpoint| {
        masters().any(|it| api_of(it).is_some_and(|api| Some(api.ip()) == ip_of(endpoint)))
    };
    let Some(model) = context.masters.iter().find(is_exact) else { return new };
    let is_current = |ip| masters().any(|it| has_address(it, ip) || api_of(it).is_none());
    new.masters.retain(|endpoint| ip_of(endpoint).is_none_or(is_current));
    let has_one_way = context.masters.iter().map(|endpoint| &endpoint.ssh).collect::<BTreeSet<_>>().len()
        == 1
        && context.machines.is_empty();
    for (machine, api) in masters().filter_map(|machine| Some((machine, api_of(machine)?))) {
        let is_known = new.masters.iter().filter_map(ip_of).any(|ip| has_address(machine, ip));
        if !is_known && !api.ip().is_loopback() && new.masters.len() < ENDPOINTS_MAX {
            let scheme = model.url.split_once("://").map_or("https", |(scheme, _)| scheme);
            let ssh = model.ssh.clone().map(|via| ssh_of(machine).filter(|_| !has_one_way).unwrap_or(via));
            new.masters.push(Endpoint { url: format!("{scheme}://{api}"), ssh });
        }
    }
    new
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_replaced_machine_leaves_each_kind_of_context_and_its_successor_enters() {
        let machine = |n: u8| json!({"ip": format!("10.0.0.{n}"), "ssh": format!("ssh://root@m{n}"), "master": {"http": format!("10.0.0.{n}:5051")}});
        let list = from_value(json!({"machines": [machine(2), machine(3)]})).unwrap();
        let context = |numbers: [u8; 2], ssh: fn(u8) -> Option<&'static str>, is_admin: bool| {
            let masters = numbers.map(|n| json!({"url": format!("https://10.0.0.{n}:5051"), "ssh": ssh(n)}));
            let machines = numbers
                .iter()
                .filter(|_| is_admin)
                .map(|n| json!({"ip": format!("10.0.0.{n}"), "ssh": ssh(*n)}));
            from_value::<Context>(
                json!({"name": "prod", "masters": masters, "machines": Vec::from_iter(machines)}),
            )
            .unwrap()
        };
        let own: fn(u8) -> _ =
            |n| Some(["", "ssh://ann@m1", "ssh://ann@alias:2222", "ssh://ann@m3"][usize::from(n)]);
        for (ssh, is_admin) in
            [(own, true), (own, false), (|_| Some("ssh://ci@jump"), false), (|_| None, false)]
        {
            assert_eq!(followed(&context([1, 2], ssh, is_admin), &list), context([2, 3], ssh, is_admin));
        }
        let behind_nat = context([8, 9], |_| None, false);
        assert_eq!(followed(&behind_nat, &list), behind_nat);
    }
}
