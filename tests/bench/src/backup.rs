//! `cargo xtask bench backup`: a first backup of a running volume to an S3 server, and a restore from a distant one, beside restic.
//!
//! Commands are timed as a whole. A backup goes into an existing repository without that data, and Gantry's time includes its
//! snapshot. Both restore the same backup, and Gantry's time includes syncing the files and stopping the task.

use std::fs;
use std::path::Path;
use std::time::Instant;

use anyhow::ensure;
use harness::{BackedUpVolume, S3Server};

use crate::{measured_programs, median};

const FILE_MEGABYTES: usize = 8;
/// Of the master and the agent together, for a restore of any size.
const RESTORE_MIB_MAX: u64 = 512;
/// The same for a backup of many files, in MB.
const BACKUP_MEGABYTES_MAX: u64 = 300;

#[derive(Clone, Copy, PartialEq, clap::ValueEnum)]
enum Case {
    Backup,
    Restore,
    /// The memory for a backup of many files. It runs only if it is named.
    Files,
}

/// Options of `cargo xtask bench backup`.
#[derive(clap::Args)]
pub struct BackupBenchArgs {
    /// Measure only this case.
    #[arg(long)]
    only: Option<Case>,
    /// Size of the volume to back up, in MB. Its data compresses to half.
    #[arg(long, default_value_t = 512)]
    megabytes: usize,
    /// Number of files to restore, at 100 ms a request. Each has 400 kB that do not compress.
    #[arg(long, default_value_t = 5000)]
    files: usize,
    /// Number of small files in the volume of the case `files`.
    #[arg(long, default_value_t = 2_000_000)]
    small_files: usize,
    /// Number of rounds; the result is the median.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
}

/// Runs the benchmark.
pub fn run(options: &BackupBenchArgs) -> anyhow::Result<std::process::ExitCode> {
    let mut is_met = true;
    for case in options.only.map_or(vec![Case::Backup, Case::Restore], |case| vec![case]) {
        let scratch = tempfile::Builder::new().prefix("gantry-bench-").tempdir_in("/var/tmp")?;
        let (what, goal, ratios) = match case {
            Case::Backup => ("a first backup", 0.8, measure_backups(options, scratch.path())?),
            Case::Files => return measure_memory(options, scratch.path()),
            Case::Restore => ("a restore", 1.0, measure_restores(options, scratch.path())?),
        };
        let ratio = median(ratios);
        println!("{what} is {ratio:.2} times as fast as restic's (goal: {goal})");
        is_met &= ratio >= goal;
    }
    ensure!(is_met, "the goal is missed");
    Ok(std::process::ExitCode::SUCCESS)
}

fn measure_backups(options: &BackupBenchArgs, dir: &Path) -> anyhow::Result<Vec<f64>> {
    let volume = BackedUpVolume::start(&measured_programs(), dir, options.megabytes + 2 * FILE_MEGABYTES)?;
    let data = volume.find("data")?;
    let mut ratios = Vec::new();
    for _ in 0..options.rounds {
        let mut content = vec![0; FILE_MEGABYTES * 1_000_000];
        for number in 0..options.megabytes.div_ceil(FILE_MEGABYTES) {
            content.chunks_mut(128).step_by(2).for_each(fastrand::fill);
            fs::write(data.join(number.to_string()), &content)?;
        }
        volume.sync()?;
        let began = Instant::now();
        S3Server::restic(&volume.server.target("first"), &["backup", &data.to_string_lossy()])?;
        let restic = began.elapsed().as_secs_f64();
        volume.sync()?;
        let began = Instant::now();
        volume.backups(&["run", "/db"])?;
        let gantry = began.elapsed().as_secs_f64();
        println!("{} MB: restic {restic:.2} s, Gantry {gantry:.2} s", options.megabytes);
        ratios.push(restic / gantry);
    }
    Ok(ratios)
}

fn measure_restores(options: &BackupBenchArgs, dir: &Path) -> anyhow::Result<Vec<f64>> {
    let volume = BackedUpVolume::start(&measured_programs(), dir, options.files.div_ceil(2))?;
    let target = volume.save_uploads(options.files)?;
    let mut ratios = Vec::new();
    for _ in 0..options.rounds {
        let (restic, gantry) = (volume.restore_with_restic(&target)?, volume.restore_with_gantry()?);
        for (name, cost) in [("restic", &restic), ("Gantry", &gantry)] {
            println!(
                "{} files: {name} {:.2} s, peak memory {} MiB",
                options.files,
                cost.seconds,
                cost.peak_kib >> 10
            );
        }
        ensure!(
            gantry.peak_kib >> 10 <= RESTORE_MIB_MAX,
            "the restore takes more than {RESTORE_MIB_MAX} MiB"
        );
        ratios.push(restic.seconds / gantry.seconds);
    }
    Ok(ratios)
}

fn measure_memory(options: &BackupBenchArgs, dir: &Path) -> anyhow::Result<std::process::ExitCode> {
    let volume = BackedUpVolume::start(&measured_programs(), dir, 10)?;
    crate::mirror::write_small_files(&volume.find("data")?, 0..options.small_files)?;
    // Files count as resting a few seconds after their last change.
    std::thread::sleep(std::time::Duration::from_secs(4));
    let mut peak = 0;
    for which in ["first", "second"] {
        let cost = volume.cost_of(&["run", "/db"])?;
        let megabytes = cost.peak_kib * 1024 / 1_000_000;
        println!(
            "{which} backup of {} files: {:.0} s, {megabytes} MB (goal: {BACKUP_MEGABYTES_MAX})",
            options.small_files, cost.seconds
        );
        peak = peak.max(megabytes);
    }
    ensure!(peak <= BACKUP_MEGABYTES_MAX, "the goal is missed");
    Ok(std::process::ExitCode::SUCCESS)
}
