//! `clusterctl volumes mirror` and `clusterctl volumes failover`.

use std::collections::BTreeSet;

use anyhow::{Context, bail, ensure};
use api::{MirrorInfo, VolumeInfo, VolumeList, VolumeState};
use client::{MasterClient, Method};
use indicatif::HumanBytes;
use serde_json::Value;

use super::{POLL, choose, find_agent, find_connected, finish, mounted_by, name_of};
use crate::args::{FailoverArgs, MirrorArgs, Output};
use crate::lookups::cluster::path_of;
use crate::lookups::ids::url_segment;
use crate::output::listing::parse;
use crate::output::question::confirm;
use crate::output::table::print_json;
use crate::output::terminal;

/// Describes a mirror in one line.
pub(super) fn summary(mirror: &MirrorInfo) -> String {
    let Some(host) = &mirror.host else {
        return "the mirror waits for data, or for a second machine".to_owned();
    };
    let mut text = match (mirror.age_seconds, mirror.sent_bytes, mirror.pause_millis) {
        (Some(age), Some(bytes), Some(pause)) => {
            format!("mirror on {host}, {age} s old (last sent {}, paused {pause} ms)", HumanBytes(bytes))
        }
        _ => format!("mirror on {host}, not complete yet"),
    };
    text.extend(mirror.automatic_failover.then_some(", automatic failover"));
    text.extend(mirror.failure.iter().map(|failure| format!("; its update failed: {failure}")));
    text
}

/// Returns the volumes of a group, an app or a job, or the one with this id.
fn all_named<'a>(volumes: &'a [VolumeInfo], name: &str) -> anyhow::Result<Vec<&'a VolumeInfo>> {
    let path = |id: &str| format!("/{}/", id.trim_matches('/')).replace("//", "/");
    let mounted = mounted_by(volumes, name);
    let is_named = |volume: &&VolumeInfo| {
        !name.is_empty() && path(&volume.owner).starts_with(&path(name))
            || mounted.iter().any(|own| own.task_id == volume.task_id)
    };
    let found: Vec<_> = volumes.iter().filter(is_named).collect();
    if found.is_empty() { Ok(vec![choose(volumes, name)?]) } else { Ok(found) }
}

/// Returns the path whose later volumes get the same setting: the group that was named, or else the volume's own.
fn scope_of(volume: &VolumeInfo, name: &str) -> String {
    let named = format!("/{}/", name.trim_matches('/')).replace("//", "/");
    if volume.owner.starts_with(&named) { named } else { volume.owner.clone() }
}

pub(super) async fn mirror(master: &MasterClient, output: Output, args: MirrorArgs) -> anyhow::Result<()> {
    let all = master.get::<VolumeList>("/v1/volumes").await?.volumes;
    let volumes = all_named(&all, &args.name)?;
    let mut query = Vec::from_iter(args.every.map(|every| format!("everySeconds={}", every.as_secs())));
    query.extend(args.max_pause.map(|pause| format!("maxPauseMillis={}", pause.as_millis())));
    let mut host = None;
    if let Some(to) = &args.to {
        let agent = find_agent(master, to).await?;
        if let Some(volume) = volumes.iter().find(|volume| volume.agent_id == agent.id) {
            bail!("{} is on {to} itself: its mirror needs another machine", name_of(volume));
        }
        query.push(format!("to={}", url_segment(&agent.id)));
        host = Some(agent.hostname);
    }
    let method = if args.off { Method::DELETE } else { Method::PUT };
    let mut covered = BTreeSet::new();
    for volume in &volumes {
        if !covered.contains(&volume.owner) {
            let scope = format!("for={}", url_segment(&scope_of(volume, &args.name)));
            let path = format!("{}/mirror?{}", path_of(volume), [&query[..], &[scope]].concat().join("&"));
            let answer: VolumeInfo =
                master.call(method.clone(), &path, None).await.with_context(|| name_of(volume))?;
            covered.extend(answer.mirror.into_iter().flat_map(|mirror| mirror.together));
        }
    }
    let mut answers = Vec::new();
    for volume in &volumes {
        let answer = await_snapshot(master, volume, host.as_ref(), args.detach).await?;
        if output == Output::Table {
            let mirror = parse::<VolumeInfo>(&answer)?.mirror;
            // The same goes for connected volumes.
            let others = mirror.iter().chain(&volume.mirror).take(1).flat_map(|mirror| &mirror.together);
            let others = others.filter(|other| volumes.iter().all(|named| named.owner != **other));
            let names = Vec::from_iter([name_of(volume)].into_iter().chain(others.cloned())).join(", ");
            terminal::print(&format!(
                "{names}: {}",
                mirror.as_ref().map_or("not mirrored".to_owned(), summary)
            ));
        }
        answers.push(answer);
    }
    if output == Output::Json { print_json(&Value::from(answers)) } else { Ok(()) }
}

/// Returns the volume once it has a complete mirror, on `host` if that is given, or nothing to mirror.
async fn await_snapshot(
    master: &MasterClient,
    volume: &VolumeInfo,
    host: Option<&String>,
    detach: bool,
) -> anyhow::Result<Value> {
    loop {
        let answer: Value = master.get(&path_of(volume)).await?;
        let now: VolumeInfo = parse(&answer)?;
        let Some(mirror) = now.mirror.as_ref().filter(|_| !detach && now.has_data != Some(false)) else {
            return Ok(answer);
        };
        ensure!(
            now.state() != VolumeState::Lost,
            "{} is mirrored once {} is back",
            name_of(volume),
            now.host
        );
        ensure!(
            mirror.failure.is_none(),
            "{}: {}. The leader keeps trying",
            name_of(volume),
            summary(mirror)
        );
        if mirror.taken_at.is_some() && host.is_none_or(|host| mirror.host.as_ref() == Some(host)) {
            return Ok(answer);
        }
        tokio::time::sleep(POLL).await;
    }
}

pub(super) async fn fail_over(
    master: &MasterClient,
    output: Output,
    args: FailoverArgs,
) -> anyhow::Result<()> {
    let volume = find_connected(master, &args.volume.volume).await?;
    let Some(MirrorInfo { host: Some(host), taken_at: Some(at), age_seconds: Some(age), together, .. }) =
        &volume.mirror
    else {
        bail!("{} has no complete mirror; `clusterctl volumes` lists any other copy", name_of(&volume));
    };
    let names = [&[name_of(&volume)], &together[..]].concat().join(", ");
    let mut loss = format!(
        "{names}: the mirror on {host} is {age} s old. A failover loses the writes since {at}, which stay on {}",
        volume.host
    );
    let newer = volume.mirror.as_ref().and_then(|mirror| mirror.newer_backup_at);
    loss.extend(newer.map(|at| format!(". The backup of {at} is newer: if the machine is gone, `clusterctl status` shows how to restore it")));
    match output {
        Output::Json if args.dry_run => print_json(&master.get::<Value>(&path_of(&volume)).await?)?,
        Output::Json => terminal::print_error(&loss),
        Output::Table => terminal::print(&loss),
    }
    if args.dry_run {
        return Ok(());
    }
    ensure!(args.yes || confirm("Fail over? [y/N]").await?, "nothing was changed");
    let path =
        format!("{}/failover?machineIsOff={}&force={}", path_of(&volume), args.machine_is_off, args.force);
    finish(master, output, &volume, master.call(Method::POST, &path, None).await?, args.detach).await?;
    crate::lookups::recovery::print_next_step(master).await;
    Ok(())
}
