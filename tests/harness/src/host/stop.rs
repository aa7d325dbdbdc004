//! Turns Ctrl-C, SIGTERM and a closed terminal into a flag, so that a program can stop its child processes
//! cleanly.

use std::sync::atomic::{AtomicBool, Ordering};

static STOP_REQUESTED: AtomicBool = AtomicBool::new(false);

extern "C" fn on_signal(_: libc::c_int) {
    STOP_REQUESTED.store(true, Ordering::Relaxed);
}

/// Installs signal handlers that only set the flag.
#[allow(unsafe_code, reason = "the standard library cannot catch signals")]
pub fn catch_signals() {
    let handler = on_signal as extern "C" fn(libc::c_int);
    // SAFETY: the handler only stores to an atomic, which is async-signal-safe.
    unsafe {
        libc::signal(libc::SIGINT, handler as libc::sighandler_t);
        libc::signal(libc::SIGTERM, handler as libc::sighandler_t);
        libc::signal(libc::SIGHUP, handler as libc::sighandler_t);
    }
}

/// Returns whether one of these signals has arrived.
pub fn requested() -> bool {
    STOP_REQUESTED.load(Ordering::Relaxed)
}

/// Sets the flag, as a signal would.
pub fn request() {
    STOP_REQUESTED.store(true, Ordering::Relaxed);
}

/// Lets a closed terminal end the programs that this process starts from now on, also if it was itself started with `nohup`.
#[allow(unsafe_code, reason = "the standard library cannot reset a signal")]
pub fn heed_hangup() {
    // SAFETY: the disposition is a constant, and no memory is involved.
    unsafe {
        libc::signal(libc::SIGHUP, libc::SIG_DFL);
    }
}

/// Sends a signal to a child process.
#[allow(unsafe_code, reason = "the standard library can only kill")]
pub fn send_signal(process: u32, signal: libc::c_int) {
    // SAFETY: no memory is involved; if the process is gone, the call fails, and the error can be ignored.
    unsafe {
        libc::kill(process.cast_signed(), signal);
    }
}
