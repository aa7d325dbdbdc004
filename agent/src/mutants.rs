//! Deliberate bugs, each at the line where a programmer could make it, to prove that the simulator finds
//! them. They exist only in debug builds and with the feature `mutants`, and each is off
//! until a test turns it on in its own thread.

/// A deliberate bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mutant {
    /// Assignments of former leaders are applied.
    OldFences,
    /// A task that is assigned again is launched again.
    LaunchTwice,
    /// Kills are ignored.
    IgnoreKill,
    /// The end of a task is forgotten before the leader has acknowledged it.
    ForgetEnding,
    /// Effects are carried out before the fence that they depend on is on disk.
    ForgetFence,
    /// A copy of a volume is deleted because the state does not name it.
    DeleteUnclaimed,
    /// A container in a crash loop serves whenever it runs.
    ServeCrashLoop,
    /// The task of a run counts as failed when its machine is back after a loss of power.
    RebootFailsRun,
    /// An agent does not compare where it runs with where it ran before.
    IgnoreLocation,
    /// An agent forgets that it has met its original.
    ForgetOriginal,
}

#[cfg(any(debug_assertions, feature = "mutants"))]
mod on {
    use std::cell::Cell;

    use super::Mutant;

    thread_local! {
        static ON: Cell<Option<Mutant>> = const { Cell::new(None) };
    }

    /// Turns a bug on in this thread, or all of them off.
    pub fn set(mutant: Option<Mutant>) {
        ON.set(mutant);
    }

    /// Whether this bug is enabled in this thread.
    pub fn is_enabled(mutant: Mutant) -> bool {
        ON.get() == Some(mutant)
    }
}

#[cfg(not(any(debug_assertions, feature = "mutants")))]
mod on {
    use super::Mutant;

    /// Panics if a bug is asked for.
    pub fn set(mutant: Option<Mutant>) {
        assert!(mutant.is_none(), "this build has no mutants: use `cargo xtask sim`");
    }

    /// Always false: this build has no deliberate bugs.
    pub const fn is_enabled(_: Mutant) -> bool {
        false
    }
}

pub use on::*;
