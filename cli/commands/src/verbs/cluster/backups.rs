//! `clusterctl backups`: sets up, shows, runs and restores scheduled backups.

use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use api::{BackupChange, BackupList, BackupState, BackupStatus, BackupSubjectInfo, VolumeList};
use base::time::Timestamp;
use client::{MasterClient, Method};
use indicatif::HumanBytes;
use serde_json::Value;
use system::files::AtomicFile;
use transfer::TransferBody;

use super::{agents, volumes};
use crate::args::{BackupsVerb, EnableBackupsArgs, GREEN, Output, RED, RestoreBackupArgs, YELLOW};
use crate::backup_target;
use crate::lookups::backups::POLL;
use crate::lookups::ids::short_task;
use crate::output::listing::{Listing, parse};
use crate::output::table::{age, paint, print_done, table, text};
use crate::output::terminal;
use crate::output::transfer_progress::TransferProgress;

/// Runs a verb below `backups`.
pub async fn run(master: &MasterClient, output: Output, verb: Option<BackupsVerb>) -> anyhow::Result<()> {
    let post = async |path: String| master.call::<Value>(Method::POST, &path, None).await;
    match verb {
        None => finish(master, output, master.get("/v1/backups").await?, true).await,
        Some(BackupsVerb::Enable(args)) => enable(master, output, args).await,
        Some(BackupsVerb::Disable) => {
            post(url("disable", [])).await?;
            print_done(output, "backups are off; those in the repository stay")
        }
        Some(BackupsVerb::List { name }) => {
            let answer = master
                .transfer_json(Method::GET, &url("snapshots", [("name", name)]), TransferBody::default)
                .await?;
            Listing::of(output, answer, list_lines)?.print()
        }
        Some(BackupsVerb::Run { name, detach }) => {
            finish(master, output, post(url("run", [("name", name)])).await?, detach).await
        }
        Some(BackupsVerb::Check { read_data }) => {
            finish(
                master,
                output,
                post(url("check", [("readData", Some(read_data.to_string()))])).await?,
                false,
            )
            .await
        }
        Some(BackupsVerb::Restore(args)) => restore(master, output, args).await,
    }
}

fn url<const N: usize>(verb: &str, query: [(&str, Option<String>); N]) -> String {
    let given = query.into_iter().filter_map(|(key, value)| Some((key, value?)));
    format!(
        "/v1/backups/{verb}?{}",
        form_urlencoded::Serializer::new(String::new()).extend_pairs(given).finish()
    )
}

async fn enable(master: &MasterClient, output: Output, args: EnableBackupsArgs) -> anyhow::Result<()> {
    let target = args.target.as_deref().map(backup_target::with_credentials).transpose()?.unwrap_or_default();
    let change = BackupChange {
        password: args
            .target
            .as_ref()
            .map(|_| backup_target::password(true))
            .transpose()?
            .unwrap_or_default(),
        target: args.target,
        access_key_id: target.access_key_id,
        secret_access_key: target.secret_access_key,
        region: target.region,
        ca_certificates: target.ca_certificates,
        schedule: args.schedule,
        keep_last: args.keep_last,
        keep_daily: args.keep_daily,
        keep_weekly: args.keep_weekly,
        keep_monthly: args.keep_monthly,
        max_pause_millis: args.max_pause.map(|pause| pause.as_millis() as u64),
    };
    let answer =
        master.transfer_json(Method::POST, &url("enable", []), || TransferBody::json(&change)).await?;
    if change.target.is_some() {
        terminal::print_error(
            "note: backups are on. Keep the password outside of the cluster: nothing can be restored without it",
        );
    }
    finish(master, output, answer, args.detach || change.target.is_none()).await
}

/// Shows the status. Unless `detach`, it first waits for the subjects that are pending in it, and fails if one of them does.
async fn finish(
    master: &MasterClient,
    output: Output,
    mut answer: Value,
    detach: bool,
) -> anyhow::Result<()> {
    let identity = |subject: &BackupSubjectInfo| (subject.kind.clone(), subject.name.clone());
    let mut status: BackupStatus = parse(&answer)?;
    let asked: Vec<_> = status
        .subjects
        .iter()
        .filter(|subject| !detach && subject.state() == BackupState::Pending)
        .map(identity)
        .collect();
    let count = |status: &BackupStatus, state: &str| {
        status
            .subjects
            .iter()
            .filter(|subject| subject.state == state && asked.contains(&identity(subject)))
            .count()
    };
    let progress = TransferProgress::new("read", None);
    while count(&status, "pending") > 0 {
        tokio::time::sleep(POLL).await;
        answer = master.get("/v1/backups").await?;
        let before = std::mem::replace(&mut status, parse(&answer)?);
        ensure!(status.settings.is_some(), "backups were turned off");
        progress.add(status.read_bytes.saturating_sub(before.read_bytes));
    }
    progress.finish();
    Listing::of(output, answer, |status| status_lines(status, master.now()))?.print()?;
    let failed = count(&status, "failed");
    ensure!(failed == 0, "{failed} of {} steps have failed", asked.len());
    Ok(())
}

fn status_lines(status: BackupStatus, now: Timestamp) -> Vec<String> {
    let Some(settings) = status.settings else {
        return vec!["backups are off; `clusterctl backups enable TARGET` turns them on".to_owned()];
    };
    let mut lines = vec![
        format!("target: {}", settings.target),
        format!("schedule: {}, next at {}", settings.schedule, text(settings.next_at)),
        format!(
            "kept: the last {}, {} daily, {} weekly, {} monthly",
            settings.keep_last, settings.keep_daily, settings.keep_weekly, settings.keep_monthly
        ),
    ];
    lines.extend(settings.same_disk.then(|| {
        paint(YELLOW, "the target is on the same disk as volumes, and is lost with them: is it mounted?")
    }));
    let mut rows = table(&["OF", "KIND", "LAST SUCCESS", "SIZE", "STATE"]);
    for subject in status.subjects {
        let style = match subject.state() {
            BackupState::Ok => GREEN,
            BackupState::Failed => RED,
            _ => YELLOW,
        };
        let size = text((subject.bytes > 0).then_some(HumanBytes(subject.bytes)));
        rows.add_row([
            subject.name,
            subject.kind.into(),
            age(subject.succeeded_at, now),
            size,
            paint(style, &subject.state),
        ]);
        rows.add_note(&subject.host_path.map(|path| format!("the host path {path}")).unwrap_or_default());
        rows.add_note(&subject.failure.unwrap_or_default());
    }
    for place in status.unsaved {
        rows.add_row([place.name, place.kind.into(), "-".to_owned(), "-".to_owned(), paint(YELLOW, "none")]);
        rows.add_note(&format!("{} has no backup, since {}", place.place, place.reason));
    }
    [lines, vec![String::new()], rows.lines(&[3], "")].concat()
}

fn list_lines(list: BackupList) -> Vec<String> {
    let mut rows = table(&["BACKUP", "OF", "KIND", "VOLUME", "TIME", "SIZE", "CLUSTER"]);
    for backup in list.snapshots {
        let volume = text(backup.task_id.as_deref().map(short_task));
        let size = HumanBytes(backup.bytes).to_string();
        rows.add_row([
            backup.id.chars().take(8).collect(),
            backup.name,
            backup.kind.into(),
            volume,
            backup.at.to_string(),
            size,
            backup.other_cluster.map_or("this".to_owned(), |other| format!("other ({other:.8})")),
        ]);
        if let Some(date) = backup.misdated {
            rows.add_note(&format!(
                "its time is estimated: a clock that was ahead had dated it in the future, {date}"
            ));
        }
    }
    rows.lines(&[5], "no backups")
}

async fn restore(master: &MasterClient, output: Output, args: RestoreBackupArgs) -> anyhow::Result<()> {
    let name = ("name", Some([vec![args.name], args.others].concat().join(",")));
    let at = ("at", args.at.map(|at| at.to_string()));
    if let Some(file) = args.file {
        return download(
            master,
            &url("download", [name, at, ("path", args.path), ("dump", Some(args.dump.to_string()))]),
            &file,
        )
        .await;
    }
    let to = match args.to {
        Some(to) => Some(agents::find(master, &to).await?.id),
        None => None,
    };
    let path = url("restore", [name, at, ("into", args.into), ("to", to)]);
    let before = master.get::<VolumeList>("/v1/volumes").await?.volumes;
    let answer: Value = tokio::select! {
        answer = master.transfer_json(Method::POST, &path, TransferBody::default) => answer?,
        never = show_restores(master) => match never {},
    };
    volumes::finish_restore(master, output, &before, answer, args.detach).await
}

async fn show_restores(master: &MasterClient) -> std::convert::Infallible {
    let progress = TransferProgress::new("downloaded", None);
    let mut counted = 0;
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let volumes = master.get::<VolumeList>("/v1/volumes").await.unwrap_or_default().volumes;
        let restores = volumes
            .into_iter()
            .filter_map(|volume| volume.transfer)
            .filter(|transfer| transfer.kind == "restore");
        let bytes = restores.map(|transfer| transfer.sent_bytes).sum::<u64>().max(counted);
        progress.add(bytes - std::mem::replace(&mut counted, bytes));
    }
}

async fn download(master: &MasterClient, url: &str, file: &Path) -> anyhow::Result<()> {
    ensure!(file == "-" || !file.exists(), "{} exists: choose another name", file.display());
    let unfinished = (file != "-")
        .then(|| AtomicFile::new(file))
        .transpose()
        .with_context(|| format!("cannot write {}", file.display()))?;
    let content = master.transfer(Method::POST, url, TransferBody::default).await?;
    let saving =
        TransferProgress::new("receiving", None).counting(content).read_by(move |content| match unfinished {
            Some(mut file) => io::copy(content, &mut file).and_then(|_| file.commit(true)),
            None => io::copy(content, &mut io::stdout().lock()).and_then(|_| io::stdout().flush()),
        });
    saving.await.context("the download has failed; `clusterctl backups check --read-data` finds any damage")
}
