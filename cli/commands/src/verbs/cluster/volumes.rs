//! `clusterctl volumes`: lists persistent volumes, backs them up, restores them and moves them.

mod mirrors;

use std::fs::File;
use std::io::{self, BufRead, BufReader, IsTerminal, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use api::{TransferState, VolumeInfo, VolumeList, VolumeState};
use client::{MasterClient, Method};
use flate2::Compression;
use flate2::bufread::MultiGzDecoder;
use flate2::write::GzEncoder;
use futures_util::{StreamExt, stream};
use indicatif::HumanBytes;
use serde_json::{Value, json};
use system::files::AtomicFile;
use transfer::TransferBody;

use super::agents::find as find_agent;
use super::volume_copies;
use crate::args::{GREEN, Output, RED, VolumesVerb, YELLOW};
use crate::lookups::backups;
use crate::lookups::cluster::path_of;
use crate::lookups::ids::{short_task, url_segment};
use crate::lookups::recovery;
use crate::output::listing::{Listing, parse, take_field};
use crate::output::table::{paint, print_json, table, text};
use crate::output::terminal;
use crate::output::transfer_progress::TransferProgress;

/// Time between two looks at a transfer.
const POLL: Duration = Duration::from_millis(250);
/// How long a command waits for the task to be healthy with its new data.
const HEALTHY_TIMEOUT: Duration = Duration::from_secs(300);

/// Runs a verb below `volumes`.
pub async fn run(master: &MasterClient, output: Output, verb: VolumesVerb) -> anyhow::Result<()> {
    match verb {
        VolumesVerb::List => list(master, output).await?.print(),
        VolumesVerb::Copies => {
            Listing::of(output, volume_copies::all(master).await?, volume_copies::lines)?.print()
        }
        VolumesVerb::Use { copy, volume, detach } => {
            let mut path = format!("{}/use", volume_copies::path_of(&copy));
            if let Some(name) = volume {
                path += &format!("?for={}", url_segment(&find(master, &name).await?.task_id));
            }
            let before = master.get::<VolumeList>("/v1/volumes").await?.volumes;
            let answer: Value = master.transfer_json(Method::POST, &path, TransferBody::default).await?;
            finish_restore(master, output, &before, answer, detach).await
        }
        VolumesVerb::Backup { volume, file, live, snapshot, max_pause, force } => {
            let file = (file != "-").then(|| PathBuf::from(file));
            check_destination(file.as_deref(), force)?;
            let (path, name) = match volume_copies::find(master, &volume.volume).await? {
                Some(copy) => (format!("{}/backup", volume_copies::path_of(&copy.id)), copy.owner),
                None => {
                    let volume = find(master, &volume.volume).await?;
                    let query = match snapshot {
                        true => format!("snapshot=true&maxPauseMillis={}", max_pause.as_millis()),
                        false => format!("live={live}"),
                    };
                    (format!("{}/backup?{query}", path_of(&volume)), name_of(&volume))
                }
            };
            backup(master, output, &path, &name, file).await
        }
        VolumesVerb::Restore { volume, file, to, detach } => {
            let volume = find(master, &volume.volume).await?;
            let answer =
                restore(master, &path_with_target(master, &volume, "restore", to).await?, &file).await?;
            finish_restore(master, output, &[volume], answer, detach).await
        }
        VolumesVerb::Mirror(args) => mirrors::mirror(master, output, args).await,
        VolumesVerb::Failover(args) => mirrors::fail_over(master, output, args).await,
        VolumesVerb::Move { volume, to, detach } => {
            let volume = find_connected(master, &volume.volume).await?;
            let path = path_with_target(master, &volume, "move", to).await?;
            finish(master, output, &volume, master.call(Method::POST, &path, None).await?, detach).await
        }
        VolumesVerb::Revert(volume) => {
            let volume = find(master, &volume.volume).await?;
            let answer = master.call(Method::POST, &format!("{}/revert", path_of(&volume)), None).await?;
            finish(master, output, &volume, answer, false).await
        }
        VolumesVerb::Remove { volume, copies: true } => {
            volume_copies::remove_all(master, output, &volume.volume).await
        }
        VolumesVerb::Remove { volume, copies: false } => {
            let (answer, name): (Value, _) = match volume_copies::find(master, &volume.volume).await? {
                Some(copy) => {
                    let path = volume_copies::path_of(&copy.id);
                    let answer = master.transfer_json(Method::DELETE, &path, TransferBody::default).await?;
                    (answer, format!("the copy of {} on {}", copy.owner, copy.host))
                }
                None => {
                    let volume = find(master, &volume.volume).await?;
                    backups::await_queued(master, &volume.owner).await?;
                    (
                        master.call(Method::DELETE, &path_of(&volume), None).await?,
                        format!("the volume {}", volume.owner),
                    )
                }
            };
            if output == Output::Json {
                return print_json(&answer);
            }
            terminal::print(&format!("{name} is deleted"));
            Ok(())
        }
        VolumesVerb::Cancel(volume) => {
            let volume = find(master, &volume.volume).await?;
            let answer = master.call(Method::POST, &format!("{}/cancel", path_of(&volume)), None).await?;
            if volume.transfer.is_none() && output == Output::Table {
                terminal::print(&format!(
                    "`status` no longer reports the failed transfer of {}",
                    name_of(&volume)
                ));
                return Ok(());
            }
            finish(master, output, &volume, answer, true).await
        }
    }
}

/// Lists the volumes.
pub async fn list(master: &MasterClient, output: Output) -> anyhow::Result<Listing> {
    let volumes = take_field(master.get("/v1/volumes?measure=true").await?, "volumes");
    let copies: Vec<_> = parse(&volume_copies::all(master).await?)?;
    Listing::of(output, volumes, |volumes| {
        let mut lines = volume_lines(volumes);
        if !copies.is_empty() {
            lines.push(String::new());
            lines.extend(volume_copies::lines(copies));
        }
        lines
    })
}

fn volume_lines(volumes: Vec<VolumeInfo>) -> Vec<String> {
    let mut rows = table(&["VOLUME", "OF", "PATHS", "HOST", "MIB", "MIB USED", "STATE"]);
    for volume in &volumes {
        let style = match volume.state() {
            VolumeState::Used => GREEN,
            VolumeState::Lost => RED,
            _ => YELLOW,
        };
        rows.add_row([
            short_task(&volume.task_id),
            name_of(volume),
            volume.container_paths.join(","),
            volume.host.clone(),
            text(volume.shared_by.is_none().then_some(volume.size)),
            text(volume.used_bytes.map(|bytes| bytes.div_ceil(1 << 20))),
            paint(style, &volume.state),
        ]);
        if let Some(apps) = volume.shared_by.as_ref().filter(|apps| !apps.is_empty()) {
            rows.add_note(&format!("mounted by {}", apps.join(", ")));
        }
        rows.add_note(&volume.mirror.as_ref().map(mirrors::summary).unwrap_or_default());
        rows.add_note(&activity(volume));
        if let Some(failure) = &volume.failure {
            rows.add_note(&paint(YELLOW, failure));
        }
    }
    rows.lines(&[4, 5], "no persistent volumes")
}

fn name_of(volume: &VolumeInfo) -> String {
    let owner = &volume.owner;
    let part = volume.member.as_ref().or(volume.instance.as_ref());
    part.map_or_else(|| owner.clone(), |part| format!("{owner} {part}"))
}

/// Says what is happening to a volume; empty if nothing is.
fn activity(volume: &VolumeInfo) -> String {
    let Some(transfer) = &volume.transfer else {
        return match &volume.previous_hosts[..] {
            [] => String::new(),
            [.., host] => {
                format!("`volumes revert` goes back to the copy on {host} until the task is healthy")
            }
        };
    };
    let to = transfer.to.as_ref().map_or_else(String::new, |host| format!(" to {host}"));
    let step = match transfer.state() {
        TransferState::Waiting => "waiting for its turn",
        TransferState::Held => "the task is stopped",
        _ => &transfer.state,
    };
    format!("{}{to}: {step}", transfer.kind)
}

async fn find(master: &MasterClient, name: &str) -> anyhow::Result<VolumeInfo> {
    choose(&master.get::<VolumeList>("/v1/volumes").await?.volumes, name).cloned()
}

/// The shared volumes of an app change their machine together, so any one stands for them.
async fn find_connected(master: &MasterClient, name: &str) -> anyhow::Result<VolumeInfo> {
    let all = master.get::<VolumeList>("/v1/volumes").await?.volumes;
    choose(&all, name)
        .or_else(|error| mounted_by(&all, name).pop().or(only_one_in(&all, name)).ok_or(error))
        .cloned()
}

fn only_one_in<'a>(volumes: &'a [VolumeInfo], group: &str) -> Option<&'a VolumeInfo> {
    let prefix = format!("/{}/", group.trim_matches('/'));
    let mut found = volumes.iter().filter(|volume| volume.owner.starts_with(&prefix));
    found.next().filter(|_| found.next().is_none())
}

fn choose<'a>(volumes: &'a [VolumeInfo], name: &str) -> anyhow::Result<&'a VolumeInfo> {
    let is_named = |volume: &&VolumeInfo| {
        let is_owner = volume.owner == name || volume.owner.strip_prefix('/') == Some(name);
        is_owner || volume.task_id == name || short_task(&volume.task_id) == name
    };
    let mounted = mounted_by(volumes, name);
    let group = format!("/{}/", name.trim_matches('/'));
    match volumes.iter().filter(is_named).collect::<Vec<_>>()[..] {
        [volume] => Ok(volume),
        [] if mounted.len() == 1 => Ok(mounted[0]),
        [] if !mounted.is_empty() => {
            let ids: Vec<&str> = mounted.iter().map(|volume| volume.owner.as_str()).collect();
            bail!("{name} mounts several volumes: name one of {}", ids.join(", "))
        }
        [] if volumes.iter().any(|volume| volume.owner.starts_with(&group)) => {
            bail!("{name} is a group: name one of its apps or volumes, which `clusterctl volumes` lists")
        }
        [] if name.starts_with("copy-") => {
            bail!("no copy {name} is set aside; `clusterctl volumes` lists those that are")
        }
        [] => bail!(
            "nothing named {name} has a persistent volume; `clusterctl volumes` lists them. An app gets its volumes when its first task \
             is placed"
        ),
        [first, ..] => bail!(
            "{name} has several instances with volumes: give the id of one, such as {}. `clusterctl volumes` lists them",
            short_task(&first.task_id)
        ),
    }
}

fn mounted_by<'a>(volumes: &'a [VolumeInfo], app: &str) -> Vec<&'a VolumeInfo> {
    let is_app = |id: &String| id.trim_start_matches('/') == app.trim_start_matches('/');
    volumes.iter().filter(|volume| volume.shared_by.iter().flatten().any(is_app)).collect()
}

async fn path_with_target(
    master: &MasterClient,
    volume: &VolumeInfo,
    verb: &str,
    to: Option<String>,
) -> anyhow::Result<String> {
    let path = format!("{}/{verb}", path_of(volume));
    let Some(to) = to else { return Ok(path) };
    Ok(format!("{path}?to={}", url_segment(&find_agent(master, &to).await?.id)))
}

fn check_destination(file: Option<&Path>, force: bool) -> anyhow::Result<()> {
    match file {
        None if io::stdout().is_terminal() => {
            bail!("an archive is not written to a terminal: redirect standard output to a file")
        }
        Some(file) if file.exists() && !force => {
            bail!("{} exists: choose another name, or replace it with --force", file.display())
        }
        Some(file) if file.exists() && !file.is_file() => bail!("{} is not a regular file", file.display()),
        _ => Ok(()),
    }
}

async fn backup(
    master: &MasterClient,
    output: Output,
    path: &str,
    name: &str,
    file: Option<PathBuf>,
) -> anyhow::Result<()> {
    // It is created first, so that no task is stopped for a file that cannot be written.
    let create =
        |file: &PathBuf| AtomicFile::new(file).with_context(|| format!("cannot write {}", file.display()));
    let unfinished = file.as_ref().map(create).transpose()?;
    let archive = master.transfer(Method::POST, path, TransferBody::default).await?;
    let progress = TransferProgress::new("receiving", None);
    let suffix = file.as_deref().and_then(Path::extension);
    let compresses = suffix.is_some_and(|suffix| suffix == "gz" || suffix == "tgz");
    let saving = progress.counting(archive).read_by(move |archive| match unfinished {
        Some(file) if compresses => {
            // The task may be stopped meanwhile.
            let mut file = GzEncoder::new(file, Compression::fast());
            io::copy(archive, &mut file).and_then(|_| file.finish()?.commit(true))
        }
        Some(mut file) => io::copy(archive, &mut file).and_then(|_| file.commit(true)),
        None => io::copy(archive, &mut io::stdout().lock()).and_then(|_| io::stdout().flush()),
    });
    saving.await.context("the backup failed")?;
    let bytes = progress.finish();
    match file {
        Some(file) if output == Output::Json => {
            print_json(&json!({"file": file.to_string_lossy(), "bytes": bytes}))?
        }
        Some(file) => {
            terminal::print(&format!("{}: the volumes of {name}, {}", file.display(), HumanBytes(bytes)))
        }
        None => {}
    }
    Ok(())
}

async fn restore(master: &MasterClient, path: &str, file: &str) -> anyhow::Result<Value> {
    let found = (file != "-")
        .then(|| std::fs::metadata(file))
        .transpose()
        .with_context(|| format!("cannot read {file}"))?;
    if found.is_none() && io::stdin().is_terminal() {
        bail!("an archive is not read from a terminal: redirect standard input from a file");
    }
    if found.as_ref().is_some_and(std::fs::Metadata::is_dir) {
        bail!("{file} is a directory: give the tar archive of a backup");
    }
    let size = found.filter(std::fs::Metadata::is_file).map(|found| found.len());
    let (progress, is_read) = (
        TransferProgress::new("sending", size.filter(|_| !file.ends_with("gz"))),
        Arc::new(AtomicBool::new(false)),
    );
    let archive = || {
        let (file, is_read) = (file.to_owned(), is_read.clone());
        let send = move |out: &mut dyn Write| {
            if is_read.swap(true, Ordering::Relaxed) && size.is_none() {
                return Err(io::Error::other(
                    "the request has to be repeated, and the archive can be read only once",
                ));
            }
            match file.as_str() {
                "-" => copy_uncompressed(io::stdin().lock(), out),
                file => {
                    let named = |error: io::Error| {
                        io::Error::new(error.kind(), format!("cannot read {file}: {error}"))
                    };
                    copy_uncompressed(File::open(file).map_err(named)?, out)
                }
            }
        };
        // Nothing is read for a master that cannot be reached.
        let parts = stream::once(async move { TransferBody::written_by(send).into_stream() }).flatten();
        progress.counting(TransferBody::from_stream(parts))
    };
    Ok(master.transfer_json(Method::POST, path, archive).await?)
}

/// Copies an archive, which may be compressed with gzip.
fn copy_uncompressed(archive: impl Read, out: &mut dyn Write) -> io::Result<()> {
    let mut archive = BufReader::with_capacity(256 << 10, archive);
    match archive.fill_buf()? {
        [0x1f, 0x8b, ..] => io::copy(&mut MultiGzDecoder::new(archive), out).map(drop),
        _ => io::copy(&mut archive, out).map(drop),
    }
}

/// Like [`finish`], for a restore that has switched the volume in `answer`, and perhaps others of those that existed `before`.
pub(super) async fn finish_restore(
    master: &MasterClient,
    output: Output,
    before: &[VolumeInfo],
    answer: Value,
    detach: bool,
) -> anyhow::Result<()> {
    let earlier = |volume: &VolumeInfo| {
        before.iter().find(|earlier| short_task(&earlier.task_id) == short_task(&volume.task_id))
    };
    let first: VolumeInfo = parse(&answer)?;
    let all = master.get::<VolumeList>("/v1/volumes").await?.volumes;
    let others = Vec::from_iter(all.iter().filter(|volume| {
        short_task(&volume.task_id) != short_task(&first.task_id)
            && earlier(volume)
                .is_some_and(|earlier| earlier.previous_hosts.len() < volume.previous_hosts.len())
    }));
    let apart = others.iter().copied().chain([&first]).find_map(|volume| {
        let beside = volume.shared_by.iter().flatten().flat_map(|app| mounted_by(&all, app));
        beside.into_iter().find(|other| other.agent_id != volume.agent_id)
    });
    if let Some(VolumeInfo { owner, host, .. }) = apart {
        terminal::print_error(&format!(
            "note: its apps wait for {owner}, which is on {host}: restore that to the same machine"
        ));
    }
    let detach = detach || apart.is_some() || earlier(&first).is_none();
    finish(master, output, earlier(&first).unwrap_or(&first), answer, detach).await?;
    for volume in others.into_iter().filter(|_| output == Output::Table || !detach) {
        let answer = match earlier(volume).filter(|_| !detach) {
            Some(earlier) => await_transfer(master, output, earlier).await?,
            None => serde_json::to_value(volume)?,
        };
        if output == Output::Table {
            print_place(&parse(&answer)?, detach);
        }
    }
    recovery::print_next_step(master).await;
    Ok(())
}

/// Waits for the end of a transfer unless `detach`, and says where the volume is. `before` is the volume before the transfer.
async fn finish(
    master: &MasterClient,
    output: Output,
    before: &VolumeInfo,
    mut answer: Value,
    detach: bool,
) -> anyhow::Result<()> {
    if !detach {
        answer = await_transfer(master, output, before).await?;
    }
    if output == Output::Json {
        return print_json(&answer);
    }
    print_place(&parse(&answer)?, detach);
    Ok(())
}

fn print_place(volume: &VolumeInfo, detach: bool) {
    let place = format!("the volumes of {} are on {}", name_of(volume), volume.host);
    terminal::print(&match activity(volume).as_str() {
        "" if !detach => format!(
            "{place}; the earlier copy is set aside, and `clusterctl volumes` lists it while its machine is up"
        ),
        "" => place,
        activity => format!("{place}; {activity}"),
    });
}

/// Waits until a transfer has ended and, if the volume had a task, until the next one is healthy. Returns the volume.
async fn await_transfer(master: &MasterClient, output: Output, before: &VolumeInfo) -> anyhow::Result<Value> {
    let (name, progress) = (name_of(before), TransferProgress::new("copied", None));
    let (mut said, mut counted, mut switched_at) = (String::new(), 0, None);
    let expects_task = before.state() != VolumeState::Idle && before.owner.starts_with('/');
    loop {
        let answer: Value = master.get(&path_of(before)).await?;
        let volume: VolumeInfo = parse(&answer)?;
        match (&volume.transfer, &volume.failure) {
            (Some(transfer), _) => {
                // A new leader counts from 0.
                progress.add(transfer.sent_bytes.saturating_sub(counted));
                counted = transfer.sent_bytes;
            }
            (None, Some(failure)) => bail!("{failure}. The data of {name} is unchanged, on {}", volume.host),
            (None, None) if volume.previous_hosts.is_empty() || !expects_task => return Ok(answer),
            (None, None) if switched_at.get_or_insert_with(Instant::now).elapsed() > HEALTHY_TIMEOUT => {
                bail!(
                    "the task of {name} has not become healthy on {}: `clusterctl status {}` shows why. `clusterctl volumes \
                 revert {}` reverts to the earlier copy",
                    volume.host,
                    volume.shared_by.iter().flatten().next().unwrap_or(&volume.owner),
                    short_task(&volume.task_id)
                )
            }
            (None, None) => {}
        }
        let now = activity(&volume);
        if output == Output::Table && now != said {
            progress.suspend(|| terminal::print(&format!("{name}: {now}")));
            said = now;
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Returns the volumes on an agent that are not about to be deleted.
pub(super) async fn on_agent(master: &MasterClient, agent: &str) -> anyhow::Result<Vec<VolumeInfo>> {
    let volumes = master.get::<VolumeList>("/v1/volumes").await?.volumes.into_iter();
    Ok(volumes.filter(|volume| volume.agent_id == agent && volume.state() != VolumeState::Released).collect())
}

/// Waits for the moves that a drain has begun. Fails if one of the volumes stays.
pub(super) async fn await_moves(
    master: &MasterClient,
    output: Output,
    volumes: &[VolumeInfo],
) -> anyhow::Result<()> {
    let mut staying = Vec::new();
    for before in volumes {
        if parse::<VolumeInfo>(&await_transfer(master, output, before).await?)?.agent_id == before.agent_id {
            staying.push(name_of(before));
        }
    }
    if !staying.is_empty() {
        bail!("the volumes of {} stay, and the drain stops their tasks at its deadline", staying.join(", "));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn volume(owner: &str, uuid: &str) -> VolumeInfo {
        let task_id = format!("{}.instance-{uuid}-0000-4000-8000-000000000001._app.1", &owner[1..]);
        VolumeInfo { owner: owner.to_owned(), task_id, ..VolumeInfo::default() }
    }

    #[test]
    fn a_group_stands_for_its_only_volume() {
        let volumes = ["/shop/db", "/shop-2/db", "/shop-2/files"].map(|owner| volume(owner, "0f4a3c5e"));
        assert_eq!(only_one_in(&volumes, "shop").unwrap().owner, "/shop/db");
        assert!(only_one_in(&volumes, "/shop-2").is_none());
    }

    #[test]
    fn an_app_names_a_volume_only_if_it_has_one_instance() {
        let volumes = [volume("/db", "0f4a3c5e"), volume("/kv", "1a2b3c4d"), volume("/kv", "2b3c4d5e")];
        for (name, position) in [("/db", 0), ("db", 0), ("2b3c4d5e", 2), (volumes[1].task_id.as_str(), 1)] {
            assert_eq!(choose(&volumes, name).unwrap().task_id, volumes[position].task_id, "{name}");
        }
        assert!(
            choose(&[volume("/shop/db", "0f4a3c5e")], "shop").unwrap_err().to_string().contains("is a group")
        );
        for (name, part) in [("/kv", "such as 1a2b3c4d"), ("/web", "nothing named /web has")] {
            assert!(choose(&volumes, name).unwrap_err().to_string().contains(part), "{name}");
        }
    }
}
