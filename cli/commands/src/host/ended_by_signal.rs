//! The signals that ask this program to end. The program then ends by the signal that came, since shells go by how a program has
//! died: after an exit code they go on with the next line of a script or the next round of a loop, also if the user has pressed
//! Ctrl-C.

use std::process::ExitCode;

use anyhow::Context;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The error of a verb that has ended because of a signal. A shell sees 128 plus the number of the signal as the exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("ended by signal {0}")]
pub struct EndedBySignal(pub libc::c_int);

impl EndedBySignal {
    /// Ctrl-C.
    pub(crate) const INTERRUPT: Self = Self(libc::SIGINT);
    /// SIGTERM, by which CI systems and `timeout` end a program.
    pub(crate) const TERMINATE: Self = Self(libc::SIGTERM);
    /// SIGHUP: the terminal was closed.
    pub(crate) const HANGUP: Self = Self(libc::SIGHUP);
    /// SIGPIPE: the reader of the output has gone.
    pub(crate) const UNREAD: Self = Self(libc::SIGPIPE);

    /// Ends this process by the signal. Returns only in the first process of a container, which its own signals do not end.
    #[allow(unsafe_code, reason = "the standard library can neither reset nor raise a signal")]
    pub fn end_process(self) -> ExitCode {
        // SAFETY: no memory is involved: the disposition is a constant, and a signal without a handler runs no code here.
        unsafe {
            libc::signal(self.0, libc::SIG_DFL);
            libc::raise(self.0);
        }
        ExitCode::from(u8::try_from(128 + self.0).unwrap_or(u8::MAX))
    }
}

/// Lets SIGPIPE end this process if the reader of its output has gone, so that `clusterctl apps | head` ends quietly. A vectored write
/// to a master that has gone raises the signal too. That write only fails, so that the next master is tried.
#[allow(unsafe_code, reason = "the handler must run before the write returns, or `println!` would panic")]
pub fn end_when_unread() {
    extern "C" fn on_broken_pipe(_: libc::c_int) {
        let mut outputs = [libc::STDOUT_FILENO, libc::STDERR_FILENO].map(|fd| libc::pollfd {
            fd,
            events: libc::POLLOUT,
            revents: 0,
        });
        // SAFETY: the call writes only to the two entries.
        unsafe { libc::poll(outputs.as_mut_ptr(), 2, 0) };
        if outputs.iter().any(|output| output.revents & (libc::POLLERR | libc::POLLHUP) != 0) {
            EndedBySignal::UNREAD.end_process();
        }
    }
    // SAFETY: the handler calls only `poll`, `signal` and `raise`, which are async-signal-safe.
    unsafe { libc::signal(libc::SIGPIPE, on_broken_pipe as *const () as libc::sighandler_t) };
}

/// Undoes [`end_when_unread`], for work that must clean up. Listening with tokio would not, since it also calls the previous handler.
#[allow(unsafe_code, reason = "the standard library cannot ignore a signal")]
pub(crate) fn continue_when_unread() {
    // SAFETY: `SIG_IGN` is a valid disposition.
    unsafe { libc::signal(libc::SIGPIPE, libc::SIG_IGN) };
}

/// The signals that ask this program to end: SIGINT, SIGTERM and SIGHUP. SIGHUP is left out when the process was started
/// with `nohup`.
pub struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
    hangup: Option<Signal>,
    is_interrupted: bool,
}

impl StopSignals {
    /// Catches the signals, which no longer end the process by themselves.
    pub fn listen() -> anyhow::Result<Self> {
        let catch = |kind| signal(kind).context("cannot listen for signals");
        let hangup = if ignores_hangup() { None } else { Some(catch(SignalKind::hangup())?) };
        Ok(Self {
            interrupt: catch(SignalKind::interrupt())?,
            terminate: catch(SignalKind::terminate())?,
            hangup,
            is_interrupted: false,
        })
    }

    /// Waits for the next of these signals. SIGHUP is reported only as the first one: when a terminal is closed, the system
    /// and the shell send it one after the other, while a second Ctrl-C means that the user does not wait for the end.
    pub async fn received(&mut self) -> EndedBySignal {
        let hangup = async {
            match &mut self.hangup {
                Some(signal) => drop(signal.recv().await),
                None => std::future::pending().await,
            }
        };
        let received = tokio::select! {
            _ = self.interrupt.recv() => EndedBySignal::INTERRUPT,
            _ = self.terminate.recv() => EndedBySignal::TERMINATE,
            () = hangup => EndedBySignal::HANGUP,
        };
        self.hangup = None;
        self.is_interrupted = received == EndedBySignal::INTERRUPT;
        received
    }

    /// Returns the result of a daemon that has stopped as it was asked to. Services are stopped by SIGTERM, which is a success.
    /// After Ctrl-C the script that has started the daemon must end, too.
    pub fn daemon_result(&self) -> anyhow::Result<ExitCode> {
        if self.is_interrupted { Err(EndedBySignal::INTERRUPT.into()) } else { Ok(ExitCode::SUCCESS) }
    }
}

/// Returns whether SIGHUP is ignored, as it is under `nohup`.
#[allow(unsafe_code, reason = "the standard library cannot read the disposition of a signal")]
fn ignores_hangup() -> bool {
    // SAFETY: zeros are a valid `sigaction`, and without a new action the call only writes to the old one.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        libc::sigaction(libc::SIGHUP, std::ptr::null(), &raw mut action);
        action.sa_sigaction == libc::SIG_IGN
    }
}
