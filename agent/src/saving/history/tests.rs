//! Tests of which states of a checkpoint directory count as a complete save.

use super::*;

/// A program's directory, which is listed after each step.
struct Program {
    listed: FileListing,
    history: SaveHistory,
    now: Duration,
}

impl Program {
    fn new() -> Self {
        Self {
            listed: FileListing::default(),
            history: SaveHistory::default(),
            now: Duration::from_secs(1_000),
        }
    }

    /// Waits, and then leaves a file with this size.
    fn write(&mut self, after_millis: u64, name: &str, size: u64) {
        self.wait(after_millis);
        let modified = (self.now.as_secs() as i64, self.now.subsec_nanos().into());
        self.listed.insert(name.into(), FileVersion { inode: 1, size, modified });
        self.history.observe(&self.listed, self.now);
    }

    fn wait(&mut self, millis: u64) {
        self.now += Duration::from_millis(millis);
        self.history.observe(&self.listed, self.now);
    }

    fn awaited(&self) -> Option<String> {
        self.history.lag(self.now).map(|lag| lag.awaited.display().to_string())
    }
}

#[test]
fn the_second_file_is_awaited_however_long_a_save_and_the_work_between_two_take() {
    let names: [fn(u32) -> [String; 2]; 4] = [
        |_| ["model", "optimizer"].map(str::to_owned),
        |_| ["shard-0", "shard-1"].map(str::to_owned),
        |step| [format!("model-{step}.pt"), format!("optimizer-{step}.pt")],
        |step| [format!("step-{step}/shard-0"), format!("step-{step}/shard-1")],
    ];
    for name in names {
        for (work, gap) in [(60_000, 1), (60_000, 10_000), (1_000, 8_000), (300, 300)] {
            let mut program = Program::new();
            for step in 8..13 {
                let [first, second] = name(step);
                program.write(work, &first, 100);
                assert_eq!(program.awaited().is_some(), step > 8, "{first} {work} {gap}");
                program.write(gap, &second, 100);
                assert_eq!(program.awaited(), None, "{second} {work} {gap}");
            }
        }
    }
}

#[test]
fn a_log_and_a_heartbeat_neither_hide_a_lag_nor_cause_one() {
    let mut program = Program::new();
    let mut log_bytes = 0;
    let mut chat = |program: &mut Program| {
        for _ in 0..5 {
            log_bytes += 20;
            program.write(100, "log", log_bytes);
            program.write(100, "heartbeat", 10);
        }
    };
    for step in 0..4 {
        chat(&mut program);
        program.write(1, "model", 100);
        chat(&mut program);
        assert_eq!(program.awaited().as_deref(), (step > 0).then_some("optimizer"));
        program.write(1, "optimizer", 100);
        chat(&mut program);
        assert!(program.awaited().is_none() && !program.history.is_writing(program.now));
    }
}

#[test]
fn a_file_that_is_not_written_again_costs_one_save_or_the_patience() {
    let mut program = Program::new();
    for name in ["config", "last", "best"] {
        program.write(10, name, 100);
    }
    program.write(5_000, "last", 100);
    assert_eq!(program.awaited().as_deref(), Some("best"));
    assert_eq!(program.history.lag(program.now + PATIENCE), None);
    assert_eq!(
        program.history.lag_after_signal(program.now, program.now),
        None,
        "it has saved on the signal"
    );
    program.write(5_000, "last", 100);
    assert_eq!(program.awaited(), None);
}

#[test]
fn a_counter_that_is_written_at_the_start_and_ends_each_save_costs_only_the_first() {
    let mut program = Program::new();
    program.write(0, "step", 2);
    for round in 0..3 {
        program.write(1_000, "model", 100);
        assert_eq!(program.awaited().is_some(), round > 0);
        program.write(3_000, "optimizer", 100);
        program.write(1, "step", 2);
        // At first it looks like the beginning of a second save.
        assert_eq!(program.awaited().is_some(), round == 0);
    }
}

#[test]
fn a_file_that_gets_an_earlier_time_is_not_written_anew() {
    let mut program = Program::new();
    program.write(0, "model", 100);
    program.write(100, "optimizer", 100);
    program.wait(100);
    program.listed.insert("model".into(), FileVersion { inode: 1, size: 100, modified: (1, 0) });
    program.wait(100);
    assert_eq!(program.awaited(), None);
}

#[test]
fn restored_files_tell_the_next_attempt_what_belongs_together() {
    let mut program = Program::new();
    program.write(0, "model", 100);
    program.write(0, "optimizer", 100);
    program.history = SaveHistory::new(&program.listed, program.now);
    program.write(60_000, "model", 100);
    assert_eq!(program.awaited().as_deref(), Some("optimizer"));
}

#[test]
fn a_large_file_is_being_written_until_it_has_its_size_again() {
    let mut program = Program::new();
    program.write(0, "model", 1 << 30);
    for size in [0, 1 << 20, 1 << 29] {
        program.write(if size == 0 { 60_000 } else { 100 }, "model", size);
        program.wait(1_000);
        assert!(program.history.cut_short(program.now).is_some(), "{size}");
    }
    program.write(100, "model", 1 << 30);
    assert!(program.history.is_writing(program.now));
    program.wait(100);
    assert!(!program.history.is_writing(program.now));
}
