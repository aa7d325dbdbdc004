//! Judges from measurements what keeps new tasks away from this machine: a Docker Engine that does not answer
//! or does not start containers, a disk that is nearly full or slow, does not answer or cannot be written, memory that is nearly
//! exhausted, and a kernel that starts no more processes. Running tasks are left alone. Pure.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::path::{Path, PathBuf};

use base::backoff::Backoff;
use base::time::Timestamp;
use spec::wire::MachineConditions;
use system::disk_space::{DISK_HEADROOM, DiskPressure, DiskSpace};
use system::memory::MachineMemory;

const MIB: u64 = 1024 * 1024;

/// Longest time that a disk has to reach the headroom once it is not critically short any more. It may never reach it:
/// sandboxes are only deleted while it is critically short, and what runs writes more afterwards.
const DISK_RECOVERY_MILLIS_MAX: u64 = 30_000;
/// A disk is slow when the times for which the agent has waited for it, less the pauses between them, add up to this. A disk
/// that is busy for some seconds is not slow.
const DISK_WAIT_MILLIS_MAX: u64 = 5_000;
/// A disk does not answer when one write has waited for it for this long. Waits are noted every 5 s, so that is found after 15 s.
const DISK_SILENCE_MILLIS_MIN: u64 = 14_000;
/// A disk is dead when it has given errors for this long, or no answer for the second time. Cloud disks hang for half a minute
/// during maintenance.
const DISK_DEAD_MILLIS: [u64; 2] = [9_000, 60_000];
/// A slow disk has recovered when a small file is on it within this time.
const DISK_WRITE_MILLIS_MAX: u64 = 500;
/// Memory is nearly exhausted when less than a twentieth of it is available, and less than [`MEMORY_BYTES_MIN`].
const MEMORY_DIVISOR: u64 = 20;
/// The kubelet's threshold for `MemoryPressure`.
const MEMORY_BYTES_MIN: u64 = 100 * MIB;
/// Memory counts as exhausted until this many times the threshold is available, so that the condition does not begin
/// and end all the time.
const MEMORY_RECOVERY_FACTOR: u64 = 2;
/// A machine can start processes again when all checks have succeeded for this long. Where programs start processes without end,
/// one ends now and then.
const PROCESSES_RECOVERY_MILLIS: u64 = 30_000;

/// Time without new containers after Docker did not start one. It doubles each time until one starts.
const LAUNCH_PAUSES: Backoff = Backoff::from_secs(60, 960);

/// The space of the disk that holds a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckedDisk {
    /// The directory.
    pub dir: PathBuf,
    /// The space of its disk.
    pub space: DiskSpace,
}

/// What one check has found.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct MachineCheck {
    /// Why Docker does not answer; `None` if it does, or is not used.
    pub docker: Option<String>,
    /// The disks of sandboxes and images.
    pub disks: Vec<CheckedDisk>,
    /// Why nothing can be written to the agent's disk; `None` if that is possible.
    pub write_error: Option<String>,
    /// Whether that is because it is full.
    pub is_write_error_of_space: bool,
    /// Time that a small file took to get onto the agent's disk; the highest possible time if the write has failed. Only
    /// measured while the disk is slow.
    pub write_millis: Option<u64>,
    /// The memory, if it could be read.
    pub memory: Option<MachineMemory>,
    /// Whether no process could be started.
    pub lacks_processes: bool,
    /// The ports on which anything listens.
    pub listening_ports: std::collections::BTreeSet<u16>,
}

/// The conditions of this machine. The text of a condition does not follow each measurement, so that the leader is told only
/// of its beginning and of its end. It may name an app: masters show it only to clients that see all groups.
#[derive(Debug, Default)]
pub(crate) struct ConditionMonitor {
    docker: Option<String>,
    disk: Option<String>,
    /// The last check that found a disk critically short of space.
    disk_short_at: Option<Timestamp>,
    /// Whether a task could not be started for lack of space, until the next check.
    has_no_space: bool,
    slow_disk: Option<String>,
    /// Sum of the times for which the agent has waited for its disk, less the pauses between them; never below 0.
    disk_wait_millis: u64,
    /// When the last wait was over.
    disk_waited_at: Option<Timestamp>,
    /// The beginning of a write that has not ended, if none has ended since.
    disk_silent_since: Option<Timestamp>,
    silent_disk: Option<String>,
    /// Why nothing could be written to the disk when that was last checked.
    write_error: Option<String>,
    /// Since when every check has had such an error for another reason than space.
    disk_broken_since: Option<Timestamp>,
    /// The time of the last check, or of the last wait for the disk.
    disk_judged_at: Timestamp,
    /// Why the agent's identity could not be written when that was last tried.
    identity_error: Option<String>,
    memory: Option<String>,
    /// The last time at which no process could be started, and the condition that follows from it.
    processes: Option<(Timestamp, String)>,
    /// Docker answers, but did not start a container in time: no more are started before this time.
    launches_paused_until: Option<Timestamp>,
    /// How often that has happened since a container was last started.
    slow_launches: u32,
    busy_ports: Vec<u16>,
}

impl ConditionMonitor {
    /// Updates the conditions after a check.
    pub(crate) fn on_check(&mut self, check: &MachineCheck, now: Timestamp) {
        if check.docker.is_none() || self.docker.is_none() {
            self.docker.clone_from(&check.docker);
        }
        self.launches_paused_until = self.launches_paused_until.filter(|until| *until > now);
        self.has_no_space = false;
        let find_full = |was_full: bool| {
            let is_full =
                |disk: &&CheckedDisk| disk.space.pressure(DISK_HEADROOM, was_full) == DiskPressure::Critical;
            check.disks.iter().find(is_full)
        };
        if find_full(false).is_some() {
            self.disk_short_at = Some(now);
        }
        let was_short = self.disk_short_at.is_some_and(|at| now.millis_since(at) < DISK_RECOVERY_MILLIS_MAX);
        let full = find_full(was_short && self.disk.is_some());
        self.disk = full.map(|disk| self.disk.take().unwrap_or_else(|| disk_text(disk)));
        self.write_error.clone_from(&check.write_error);
        let is_broken = check.write_error.is_some() && !check.is_write_error_of_space;
        self.disk_broken_since = is_broken.then(|| self.disk_broken_since.unwrap_or(now));
        self.disk_judged_at = now;
        if check.write_millis.is_some() {
            (self.disk_silent_since, self.silent_disk) = (None, None);
        }
        if check.write_millis.is_some_and(|millis| millis < DISK_WRITE_MILLIS_MAX) {
            (self.slow_disk, self.disk_wait_millis) = (None, 0);
        }
        let memory_factor = if self.memory.is_some() { MEMORY_RECOVERY_FACTOR } else { 1 };
        let scarce =
            check.memory.filter(|memory| memory.available_bytes < memory_factor * memory_bytes_min(memory));
        self.memory = scarce.map(|memory| self.memory.take().unwrap_or_else(|| memory_text(&memory)));
        self.processes =
            self.processes.take().filter(|(at, _)| now.millis_since(*at) < PROCESSES_RECOVERY_MILLIS);
    }

    /// Handles a check that could start no process. `user` says which app has the most, if that is known.
    pub(crate) fn on_no_processes(&mut self, user: Option<String>, now: Timestamp) {
        let text = self.processes.take().map(|(_, text)| text).unwrap_or_else(|| {
            let user = user.map(|user| format!("; {user}")).unwrap_or_default();
            format!("no more processes can be started{user}")
        });
        self.processes = Some((now, text));
    }

    /// Handles a launch that failed because Docker does not answer. The next check that succeeds ends the
    /// condition.
    pub(crate) fn on_docker_unavailable(&mut self, reason: &str) {
        self.docker.get_or_insert_with(|| reason.to_owned());
    }

    /// Handles a launch that has found no space on a disk. The next check says whether the disk is nearly full.
    pub(crate) fn on_no_space(&mut self) {
        self.has_no_space = true;
    }

    /// Adds to the condition of a disk that is nearly full what takes the most of it.
    pub(crate) fn on_disk_user(&mut self, user: &str) {
        if let Some(text) = &mut self.disk {
            text.push_str("; ");
            text.push_str(user);
        }
    }

    /// Handles the first answers of Docker after it was missing.
    pub(crate) fn on_docker_available(&mut self) {
        self.docker = None;
    }

    /// Handles a container that takes too long to start. If Docker does not answer at all, that says nothing about later
    /// containers.
    pub(crate) fn on_slow_launch(&mut self, now: Timestamp) {
        if self.launches_paused_until.is_none() && !self.is_docker_silent() {
            let pause = LAUNCH_PAUSES.after(self.slow_launches);
            self.launches_paused_until = Some(now.plus_millis(pause.as_millis() as u64));
            self.slow_launches = self.slow_launches.saturating_add(1);
        }
    }

    /// Handles a container that was started.
    pub(crate) fn on_container_started(&mut self) {
        (self.launches_paused_until, self.slow_launches) = (None, 0);
    }

    /// Handles a wait for the disk with the agent's data. It has lasted for this long until `now`. One that goes on is noted
    /// every 5 s.
    pub(crate) fn on_disk_wait(&mut self, data_dir: &Path, millis: u64, now: Timestamp) {
        let passed = self.disk_waited_at.map_or(0, |at| now.millis_since(at)).saturating_sub(millis);
        self.disk_wait_millis = self.disk_wait_millis.saturating_sub(passed).saturating_add(millis);
        (self.disk_waited_at, self.disk_judged_at) = (Some(now), now);
        if self.disk_wait_millis >= DISK_WAIT_MILLIS_MAX {
            let text = || format!("the disk of {} is slow, and new tasks wait for it", data_dir.display());
            self.slow_disk.get_or_insert_with(text);
        }
        if millis < DISK_WAIT_MILLIS_MAX {
            (self.disk_silent_since, self.silent_disk) = (None, None);
            return;
        }
        let begun = Timestamp::from_millis(now.millis().saturating_sub(millis));
        let since = *self.disk_silent_since.get_or_insert(begun);
        if now.millis_since(since) >= DISK_SILENCE_MILLIS_MIN {
            let text = || {
                format!(
                    "the disk of {} does not answer: a write has waited since {since}",
                    data_dir.display()
                )
            };
            self.silent_disk.get_or_insert_with(text);
        }
    }

    /// Handles a launch for which nothing could be written to the disk with the agent's data.
    pub(crate) fn on_read_only(&mut self, reason: &str) {
        self.write_error.get_or_insert_with(|| reason.to_owned());
    }

    /// Handles an attempt to write the agent's identity. While that fails, the agent can take no assignments.
    pub(crate) fn on_identity_written(&mut self, error: Option<String>) {
        // Each error names another temporary file.
        self.identity_error = error.map(|error| self.identity_error.take().unwrap_or(error));
    }

    /// Whether the last attempt to write the agent's identity has failed.
    pub(crate) fn has_unsaved_identity(&self) -> bool {
        self.identity_error.is_some()
    }

    /// Whether the disk with the agent's data is slow.
    pub(crate) fn is_disk_slow(&self) -> bool {
        self.slow_disk.is_some()
    }

    /// Whether a disk is nearly full.
    pub fn is_disk_full(&self) -> bool {
        self.disk.is_some()
    }

    /// Whether Docker does not answer.
    pub(crate) fn is_docker_silent(&self) -> bool {
        self.docker.is_some()
    }

    /// Notes which ports in the agent's `ranges` have a listener, although no task has them.
    pub(crate) fn on_listeners(
        &mut self,
        check: &MachineCheck,
        ranges: &[(u16, u16)],
        of_tasks: impl Iterator<Item = u16>,
    ) {
        let mut others = &check.listening_ports - &of_tasks.collect();
        others.retain(|port| ranges.iter().any(|(first, last)| (first..=last).contains(&port)));
        self.busy_ports = others.into_iter().collect();
    }

    /// Returns what the leader has to know of Docker, the disks, the memory and the processes.
    pub fn conditions(&self) -> MachineConditions {
        let slow = || self.launches_paused_until.map(|_| "Docker takes long to start containers".to_owned());
        let no_space =
            || self.has_no_space.then(|| "a task could not be started for lack of space".to_owned());
        let write_error = self.write_error.as_ref().or(self.identity_error.as_ref());
        let unwritable = write_error.map(|error| format!("its disk cannot be written: {error}"));
        // What keeps tasks from starting and from ending.
        let without_disk = self.silent_disk.clone().or(unwritable);
        let mut failures = [self.disk_broken_since, self.disk_silent_since].into_iter().zip(DISK_DEAD_MILLIS);
        MachineConditions {
            is_disk_dead: failures.any(|(since, limit)| {
                since.is_some_and(|since| self.disk_judged_at.millis_since(since) >= limit)
            }),
            docker: self.docker.clone().or_else(slow),
            is_disk_silent: without_disk.is_some(),
            disk: without_disk
                .or_else(|| self.disk.clone())
                .or_else(no_space)
                .or_else(|| self.slow_disk.clone()),
            memory: self.memory.clone(),
            dns: None,
            limits: None,
            network: None,
            firewall: None,
            logs: None,
            busy_ports: self.busy_ports.clone(),
            processes: self.processes.as_ref().map(|(_, text)| text.clone()),
        }
    }
}

fn memory_bytes_min(memory: &MachineMemory) -> u64 {
    (memory.total_bytes / MEMORY_DIVISOR).min(MEMORY_BYTES_MIN)
}

fn disk_text(CheckedDisk { dir, space }: &CheckedDisk) -> String {
    format!("the disk of {} is nearly full: {space} available", dir.display())
}

fn memory_text(memory: &MachineMemory) -> String {
    let (available, total) = (memory.available_bytes / MIB, memory.total_bytes / MIB);
    format!("memory is nearly exhausted: {available} of {total} MiB available")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Timestamp {
        Timestamp::from_millis(1_000_000 + millis)
    }

    fn disk(total_mib: u64, available_mib: u64) -> MachineCheck {
        let (total_bytes, free_bytes) = (total_mib * MIB, available_mib * MIB);
        checked(DiskSpace { total_bytes, free_bytes, ..DiskSpace::default() })
    }

    fn checked(space: DiskSpace) -> MachineCheck {
        MachineCheck { disks: vec![CheckedDisk { dir: "/data".into(), space }], ..MachineCheck::default() }
    }

    #[test]
    fn a_disk_is_full_below_a_twentieth_and_has_recovered_above_a_tenth() {
        let mut monitor = ConditionMonitor::default();
        let nearly_full = "the disk of /data is nearly full: 49 of 1000 MiB available";
        for (available, expected) in [
            (50, None),
            (49, Some(nearly_full)),
            (10, Some(nearly_full)),
            (99, Some(nearly_full)),
            (100, None),
            (60, None),
        ] {
            monitor.on_check(&disk(1_000, available), at(0));
            assert_eq!(monitor.conditions().disk.as_deref(), expected, "{available} MiB");
        }
        monitor.on_check(&disk(10_000_000, 1_024), at(0));
        assert_eq!(monitor.conditions().disk, None, "a gigabyte is enough on any disk");
        monitor.on_check(&disk(10_000_000, 1_023), at(0));
        assert!(monitor.conditions().disk.is_some());
    }

    #[test]
    fn a_disk_that_is_nearly_full_names_what_takes_the_most_of_it() {
        let mut monitor = ConditionMonitor::default();
        let user = "/filler takes 900 MiB of it";
        monitor.on_disk_user(user);
        assert_eq!(monitor.conditions().disk, None, "it has room again");
        monitor.on_check(&disk(1_000, 10), at(0));
        monitor.on_disk_user(user);
        monitor.on_check(&disk(1_000, 9), at(5_000));
        let expected = format!("the disk of /data is nearly full: 10 of 1000 MiB available; {user}");
        assert_eq!(monitor.conditions().disk, Some(expected));
    }

    #[test]
    fn a_launch_without_space_keeps_tasks_away_until_the_next_check() {
        for (available, full) in
            [(10, Some("the disk of /data is nearly full: 10 of 1000 MiB available")), (900, None)]
        {
            let mut monitor = ConditionMonitor::default();
            monitor.on_no_space();
            let reason = "a task could not be started for lack of space";
            assert_eq!(monitor.conditions().disk.as_deref(), Some(reason));
            monitor.on_check(&disk(1_000, available), at(40_000));
            assert_eq!(monitor.conditions().disk.as_deref(), full);
        }
    }

    #[test]
    fn a_disk_that_stays_above_a_twentieth_has_recovered_after_half_a_minute() {
        let mut monitor = ConditionMonitor::default();
        for (seconds, available, is_full) in
            [(0, 40, true), (5, 60, true), (10, 40, true), (39, 60, true), (40, 60, false), (45, 60, false)]
        {
            monitor.on_check(&disk(1_000, available), at(seconds * 1000));
            assert_eq!(monitor.conditions().disk.is_some(), is_full, "after {seconds} s");
        }
    }

    #[test]
    fn a_disk_that_can_hold_no_more_files_is_full() {
        let mut monitor = ConditionMonitor::default();
        let (total_bytes, free_bytes) = (1_000 * MIB, 900 * MIB);
        monitor.on_check(
            &checked(DiskSpace { total_bytes, free_bytes, total_files: 1_000, free_files: 3 }),
            at(0),
        );
        let expected = "the disk of /data is nearly full: 900 of 1000 MiB and 3 of 1000 files available";
        assert_eq!(monitor.conditions().disk.as_deref(), Some(expected));
    }

    /// On a disk that does only four writes a second, the agent waits 2.3 s each time that it saves something.
    #[test]
    fn a_disk_is_slow_if_the_agent_hardly_does_anything_but_wait_for_it() {
        // Waits in milliseconds, each with the time at which it was over.
        for (waits, is_slow) in [
            (vec![(2_300, 2_300), (2_300, 4_700), (2_300, 7_100)], true),
            (vec![(5_000, 5_000)], true),
            (vec![(2_300, 2_300), (2_300, 10_000), (2_300, 20_000), (2_300, 30_000)], false),
        ] {
            let mut monitor = ConditionMonitor::default();
            waits.iter().for_each(|(wait, end)| monitor.on_disk_wait(Path::new("/data"), *wait, at(*end)));
            let expected = "the disk of /data is slow, and new tasks wait for it";
            assert_eq!(monitor.conditions().disk.as_deref(), is_slow.then_some(expected), "{waits:?}");
            for (write_millis, is_slow) in [(None, is_slow), (Some(500), is_slow), (Some(499), false)] {
                monitor.on_check(&MachineCheck { write_millis, ..MachineCheck::default() }, at(60_000));
                assert_eq!(monitor.conditions().disk.is_some(), is_slow, "{write_millis:?} after {waits:?}");
            }
        }
    }

    #[test]
    fn a_disk_does_not_answer_when_one_write_has_waited_for_15_s() {
        let expected = "the disk of /data does not answer: a write has waited since 1970-01-01T00:16:40.000Z";
        // Waits in milliseconds, each with the time at which it was noted, and the answer to a small file after them.
        for (waits, write_millis, is_silent) in [
            (vec![(5_000, 5_000), (5_000, 10_000)], None, false),
            (vec![(5_000, 5_000), (5_000, 10_000), (5_000, 15_000)], None, true),
            (vec![(5_000, 5_000), (5_000, 10_000), (5_000, 15_000), (5_000, 20_000)], None, true),
            // It has answered in between, so it is merely slow.
            (vec![(5_000, 5_000), (4_000, 9_000), (5_000, 14_000), (5_000, 19_000)], None, false),
            (vec![(5_000, 5_000), (5_000, 10_000), (5_000, 15_000), (1_000, 16_000)], None, false),
            // A disk that is full answers with an error.
            (vec![(5_000, 5_000), (5_000, 10_000), (5_000, 15_000)], Some(u64::MAX), false),
        ] {
            let mut monitor = ConditionMonitor::default();
            waits.iter().for_each(|(wait, end)| monitor.on_disk_wait(Path::new("/data"), *wait, at(*end)));
            monitor.on_check(&MachineCheck { write_millis, ..MachineCheck::default() }, at(30_000));
            let MachineConditions { disk, is_disk_silent, .. } = monitor.conditions();
            assert_eq!(is_disk_silent, is_silent, "{waits:?}");
            assert_eq!(disk.as_deref() == Some(expected), is_silent, "{disk:?} after {waits:?}");
            assert!(disk.is_some(), "it gets no new tasks in any case");
        }
    }

    #[test]
    fn a_disk_is_dead_after_lasting_errors_or_a_long_silence_and_not_when_it_is_full() {
        let mut monitor = ConditionMonitor::default();
        let (broken, full) = (Some(false), Some(true));
        for (seconds, error, is_dead) in
            [(0, full, false), (20, full, false), (25, broken, false), (35, broken, true), (40, None, false)]
        {
            let write_error = error.map(|_| "error".to_owned());
            let check = MachineCheck {
                write_error,
                is_write_error_of_space: error == full,
                ..MachineCheck::default()
            };
            monitor.on_check(&check, at(seconds * 1000));
            assert_eq!(monitor.conditions().is_disk_dead, is_dead, "after {seconds} s");
        }
        for seconds in (5..=60).step_by(5) {
            monitor.on_disk_wait(Path::new("/data"), 5_000, at(100_000 + seconds * 1000));
            assert_eq!(monitor.conditions().is_disk_dead, seconds == 60, "after {seconds} s");
        }
    }

    #[test]
    fn a_disk_that_cannot_be_written_is_not_called_slow() {
        let mut monitor = ConditionMonitor::default();
        monitor.on_disk_wait(Path::new("/data"), 5_000, at(5_000));
        // What a check finds, and how the last write of the identity has ended.
        for (write_error, identity_error, expected) in [
            (Some("read-only"), None, Some("its disk cannot be written: read-only")),
            (None, Some("no space for a.new"), Some("its disk cannot be written: no space for a.new")),
            (None, Some("no space for b.new"), Some("its disk cannot be written: no space for a.new")),
            (None, None, None),
        ] {
            let write_error = write_error.map(str::to_owned);
            monitor.on_check(&MachineCheck { write_error, ..MachineCheck::default() }, at(10_000));
            monitor.on_identity_written(identity_error.map(str::to_owned));
            let MachineConditions { disk, is_disk_silent, .. } = monitor.conditions();
            assert_eq!(disk.filter(|_| is_disk_silent).as_deref(), expected);
        }
    }

    #[test]
    fn memory_is_scarce_below_a_hundred_mebibytes() {
        let mut monitor = ConditionMonitor::default();
        for (available, is_scarce) in [(101, false), (99, true), (150, true), (201, false)] {
            let (total_bytes, available_bytes) = (64_000 * MIB, available * MIB);
            let memory = Some(MachineMemory { total_bytes, available_bytes });
            monitor.on_check(&MachineCheck { memory, ..MachineCheck::default() }, at(0));
            assert_eq!(monitor.conditions().memory.is_some(), is_scarce, "{available} MiB");
        }
    }

    #[test]
    fn a_machine_lacks_processes_until_half_a_minute_after_the_last_failed_start() {
        let mut monitor = ConditionMonitor::default();
        monitor.on_no_processes(Some("/fork has 900 of them".to_owned()), at(0));
        monitor.on_no_processes(Some("/fork has 901 of them".to_owned()), at(5_000));
        let text = "no more processes can be started; /fork has 900 of them";
        for (millis, expected) in [(34_999, Some(text)), (35_000, None)] {
            monitor.on_check(&MachineCheck::default(), at(millis));
            assert_eq!(monitor.conditions().processes.as_deref(), expected, "after {millis} ms");
        }
    }

    #[test]
    fn docker_that_does_not_answer_is_asked_until_it_does() {
        let mut monitor = ConditionMonitor::default();
        let silent = |text: &str| MachineCheck { docker: Some(text.to_owned()), ..MachineCheck::default() };
        monitor.on_docker_unavailable("refused");
        monitor.on_check(&silent("timed out"), at(0));
        assert_eq!(monitor.conditions().docker.as_deref(), Some("refused"), "the text stays the same");
        monitor.on_slow_launch(at(4_000));
        monitor.on_check(&MachineCheck::default(), at(5_000));
        assert_eq!(monitor.conditions(), MachineConditions::default());
    }

    #[test]
    fn docker_that_answers_and_starts_nothing_is_tried_less_and_less() {
        let mut monitor = ConditionMonitor::default();
        let mut now = 0;
        for pause in [60_000, 120_000, 240_000, 480_000, 960_000, 960_000] {
            monitor.on_slow_launch(at(now));
            monitor.on_slow_launch(at(now + 1));
            monitor.on_check(&MachineCheck::default(), at(now + pause - 1));
            assert_eq!(monitor.conditions().docker.as_deref(), Some("Docker takes long to start containers"));
            now += pause;
            monitor.on_check(&MachineCheck::default(), at(now));
            assert_eq!(monitor.conditions().docker, None, "after {pause} ms");
        }
        monitor.on_slow_launch(at(now));
        monitor.on_container_started();
        assert_eq!((monitor.conditions().docker, monitor.slow_launches), (None, 0));
    }
}
