//! `cargo xtask bench mirror`: what a mirror costs, for a few kinds of volumes, and beside another build.
//!
//! Each agent has a loop device. The mirror's agent shares the processors with the task, and without `--mirror-dir` also the disk.

pub(crate) mod idle;
mod volume;

use std::fs::{self, File};
use std::io::Write;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::ensure;
use clap::ValueEnum;
use harness::bank::Bank;
use harness::{Daemon, free_address};
use serde_json::{Value, json};
use volume::MirroredVolume;

use crate::{measured_programs, median};

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
enum Case {
    /// The pause for one busy file among 20,000 and among 200,000 resting ones.
    Resting,
    /// The bytes that travel for a PostgreSQL with 50 transactions a second, on the first file system.
    Bytes,
    /// The transactions that it loses at full speed.
    Load,
    /// The processor time for a few writes to a file of 1 GB and of 10 GB, on XFS.
    Large,
    /// The processor time of a leader with 5,000 apps and 1,000 mirrored volumes, on simulated agents.
    Idle,
}

/// Options of `cargo xtask bench mirror`.
#[derive(clap::Args)]
pub struct MirrorBenchArgs {
    /// Measure only these cases.
    #[arg(long)]
    only: Vec<Case>,
    /// Also measure the `clusterctl` in this directory, such as a release build of the last release.
    #[arg(long, value_name = "DIR")]
    beside: Option<PathBuf>,
    /// Size of PostgreSQL's tables, in MB.
    #[arg(long, default_value_t = 1000)]
    megabytes: u32,
    /// Seconds between two of its snapshots.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..1000))]
    every: u64,
    /// Number of snapshots that are measured.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// The file systems.
    #[arg(long, value_parser = ["ext4", "xfs"], default_values = ["ext4", "xfs"])]
    file_system: Vec<String>,
    /// Where the mirror's loop device is stored. The task's is in /var/tmp.
    #[arg(long, default_value = "/var/tmp")]
    mirror_dir: PathBuf,
}

/// One case with one build on one file system.
struct Trial<'a> {
    options: &'a MirrorBenchArgs,
    programs: &'a Path,
    file_system: &'a str,
}

/// Runs the benchmark.
pub async fn run(options: &MirrorBenchArgs) -> anyhow::Result<()> {
    let mut missed = Vec::<&Case>::new();
    for case in
        Case::value_variants().iter().filter(|case| options.only.is_empty() || options.only.contains(case))
    {
        let file_systems = match case {
            Case::Bytes | Case::Idle => &options.file_system[..1],
            Case::Large => &["xfs".to_owned()],
            _ => &options.file_system[..],
        };
        for file_system in file_systems {
            println!(
                "{case:?}{}",
                if *case == Case::Idle { String::new() } else { format!(" on {file_system}") }
            );
            let measure = |name: &str, programs: &Path| {
                let (figures, text) = Trial { options, programs, file_system }.measure(*case)?;
                println!("  {name:<11} {text}");
                anyhow::Ok(figures)
            };
            let [first, second] = measure("this build", &measured_programs())?;
            let other = options.beside.as_ref().map(|programs| measure("the other", programs)).transpose()?;
            let pause_max = if file_system == "xfs" { 200.0 } else { 2000.0 };
            let (goal, is_met) = match case {
                Case::Resting => (
                    "within a factor of 2, under 200 ms".to_owned(),
                    second <= 2.0 * first && first.max(second) < 200.0,
                ),
                Case::Bytes => {
                    ("a tenth of 0.5.0's".to_owned(), other.is_none_or(|[bytes, _]| first <= bytes / 10.0))
                }
                Case::Load => {
                    crate::guard::rate("share of transactions", first);
                    crate::guard::cost("longest pause, ms", second);
                    (format!("0.9, and a pause of {pause_max} ms"), first >= 0.9 && second <= pause_max)
                }
                Case::Large => ("within a factor of 3".to_owned(), second <= 3.0 * first),
                Case::Idle => ("5 %".to_owned(), first <= 5.0),
            };
            println!("  goal        {goal}: {}", if is_met { "met" } else { "missed" });
            missed.extend((!is_met).then_some(case));
        }
    }
    ensure!(missed.is_empty(), "a goal was missed: {missed:?}");
    Ok(())
}

/// The figures that a goal is about, and a line for people.
type Measured = anyhow::Result<([f64; 2], String)>;

impl Trial<'_> {
    fn measure(&self, case: Case) -> Measured {
        match case {
            Case::Resting => self.resting_files(),
            Case::Bytes => self.bytes(),
            Case::Load => self.load(),
            Case::Large => self.large_files(),
            Case::Idle => idle::measure(self.programs, self.options.every),
        }
    }

    fn resting_files(&self) -> Measured {
        let volume = MirroredVolume::start(
            self,
            8_000,
            &shell("while :; do date +%N >> data/busy; sleep 0.05; done"),
        )?;
        let mut pauses = [0.0; 2];
        for (pause, numbers) in pauses.iter_mut().zip([0..20_000, 20_000..200_000]) {
            write_small_files(&volume.data()?, numbers)?;
            volume.catch_up()?;
            let snapshots =
                (0..self.options.rounds).map(|_| volume.snapshot().map(|snapshot| snapshot.pause_millis));
            *pause = median(snapshots.collect::<anyhow::Result<_>>()?);
        }
        Ok((pauses, format!("pause of {} ms with 20,000 files, {} ms with 200,000", pauses[0], pauses[1])))
    }

    fn large_files(&self) -> Measured {
        let volume = MirroredVolume::start(self, 24_000, &shell("exec sleep 7200"))?;
        let (mut file, mut part) = (File::create(volume.data()?.join("table"))?, vec![0; 1_000_000]);
        let mut times = [0.0; 2];
        for (time, megabytes) in times.iter_mut().zip([0..1_000, 1_000..10_000]) {
            for _ in megabytes {
                fastrand::fill(&mut part);
                file.write_all(&part)?;
            }
            file.sync_all()?;
            let round = || {
                let length = file.metadata()?.len();
                (0..10).try_for_each(|_| {
                    file.write_all_at(&fastrand::u64(..).to_le_bytes(), fastrand::u64(..length - 8))
                })?;
                volume.snapshot().map(|snapshot| snapshot.cpu.as_secs_f64() * 1000.0)
            };
            volume.catch_up()?;
            round()?;
            *time = median((0..self.options.rounds).map(|_| round()).collect::<anyhow::Result<_>>()?);
        }
        Ok((times, format!("{:.0} ms of processor time with 1 GB, {:.0} ms with 10 GB", times[0], times[1])))
    }

    fn bank(&self) -> anyhow::Result<(MirroredVolume, Bank)> {
        let (address, megabytes) = (free_address()?, self.options.megabytes);
        let bank = Bank { hosts: address.ip().to_string(), port: address.port(), megabytes };
        let volume = MirroredVolume::start(self, u64::from(megabytes) * 6 + 4000, &bank.app("/db")?)?;
        bank.fill()?;
        volume.catch_up()?;
        Ok((volume, bank))
    }

    fn bytes(&self) -> Measured {
        let (volume, bank) = self.bank()?;
        let interval = Duration::from_secs(self.options.every);
        let _load = Daemon::start(bank.load(volume.dir())?.arg("--rate=50"), &volume.dir().join("load.log"))?;
        // The first snapshot of a file that has begun to change has nothing to compare its pages with.
        let snapshots = volume.watch(Some(interval), interval * (self.options.rounds + 1) + interval / 3)?;
        let sent = Vec::from_iter(snapshots.iter().map(|snapshot| (snapshot.sent_bytes / 1e6).round()));
        ensure!(sent.len() > 1, "no snapshot under load");
        let megabytes = median(sent[1..].to_vec());
        bank.verify().map(|_| ([megabytes, 0.0], format!("{megabytes} MB a snapshot, of {sent:?}")))
    }

    fn load(&self) -> Measured {
        let (volume, bank) = self.bank()?;
        let _load = Daemon::start(&mut bank.load(volume.dir())?, &volume.dir().join("load.log"))?;
        let (interval, mut snapshots) = (Duration::from_secs(self.options.every), Vec::new());
        let mut rate = |every, time: Duration| {
            let first = bank.transfers()?;
            snapshots.extend(volume.watch(every, time)?);
            anyhow::Ok((bank.transfers()? - first) as f64 / time.as_secs_f64())
        };
        let _warm_up = rate(None, interval / 6)?;
        let before = rate(None, interval / 3)?;
        let with = rate(Some(interval), interval * self.options.rounds)?;
        let after = rate(None, interval / 3)?;
        bank.verify()?;
        ensure!(!snapshots.is_empty(), "no snapshot under load");
        let most = |of: fn(&volume::Snapshot) -> f64| snapshots.iter().map(of).fold(0.0, f64::max);
        let (ratio, pause) = (with / before.midpoint(after), most(|snapshot| snapshot.pause_millis));
        let text = format!(
            "{ratio:.2} of the transactions ({with:.0} a second; {before:.0} before, {after:.0} after); {} snapshots of up to {:.0} MB and {pause} ms",
            snapshots.len(),
            most(|snapshot| snapshot.sent_bytes) / 1e6
        );
        Ok(([ratio, pause], text))
    }
}

/// Returns an app with the volume `data`.
fn shell(cmd: &str) -> Value {
    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 10}});
    json!({"id": "/db", "cmd": cmd, "cpus": 1, "mem": 128, "container": {"type": "MESOS", "volumes": [volume]}})
}

/// Writes a small file for each number, a thousand to a directory.
pub(crate) fn write_small_files(dir: &Path, numbers: Range<usize>) -> anyhow::Result<()> {
    for number in numbers {
        let folder = dir.join((number / 1000).to_string());
        if number.is_multiple_of(1000) {
            fs::create_dir(&folder)?;
        }
        fs::write(folder.join(format!("upload-{number}.txt")), number.to_string())?;
    }
    Ok(())
}
