//! Runs functions at the same time, or one after the other. Tests of whole clusters mostly wait, so they take little longer
//! together than alone.

use std::thread;

use anyhow::{anyhow, ensure};

use crate::stop;

/// A function that runs beside others, or after them.
pub type ParallelPart<'a> = Box<dyn FnOnce() -> anyhow::Result<()> + Send + 'a>;

/// Runs all parts, each in a thread of its own. Fails with the failures of all of them.
pub fn run<'a>(parts: impl IntoIterator<Item = ParallelPart<'a>>) -> anyhow::Result<()> {
    let failures: Vec<String> = thread::scope(|scope| {
        let running: Vec<_> = parts.into_iter().map(|part| scope.spawn(part)).collect();
        let ended = running
            .into_iter()
            .map(|part| part.join().unwrap_or_else(|_| Err(anyhow!("a part has panicked"))));
        ended.filter_map(Result::err).map(|error| format!("{error:#}")).collect()
    });
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

/// Runs all parts one after the other, also those after a failure, which is printed at once: each may take many minutes. Fails
/// with the failures of all of them.
pub fn run_in_turn<'a>(parts: impl IntoIterator<Item = ParallelPart<'a>>) -> anyhow::Result<()> {
    let mut failures = Vec::new();
    for part in parts {
        if let Err(error) = part() {
            println!("failed: {error:#}");
            failures.push(format!("{error:#}"));
        }
        ensure!(!stop::requested(), "interrupted");
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;

    #[test]
    fn all_parts_run_at_the_same_time_and_each_failure_is_reported() {
        let all_run = &Barrier::new(3);
        let part = |failure: Option<&'static str>| -> ParallelPart<'_> {
            Box::new(move || {
                all_run.wait();
                failure.map_or(Ok(()), |text| Err(anyhow!(text)))
            })
        };
        let failed = run([part(Some("one")), part(None), part(Some("two"))]).unwrap_err();
        assert_eq!(failed.to_string(), "one\ntwo");
        run([]).unwrap();
    }

    #[test]
    fn parts_in_turn_run_after_a_failure_and_each_failure_is_reported() {
        let last = &AtomicU32::new(0);
        let part = |number: u32, failure: Option<&'static str>| -> ParallelPart<'_> {
            Box::new(move || {
                assert_eq!(last.swap(number, Ordering::Relaxed), number - 1);
                failure.map_or(Ok(()), |text| Err(anyhow!(text)))
            })
        };
        let failed = run_in_turn([part(1, Some("one")), part(2, None), part(3, Some("three"))]).unwrap_err();
        assert_eq!((failed.to_string().as_str(), last.load(Ordering::Relaxed)), ("one\nthree", 3));
        run_in_turn([]).unwrap();
    }
}
