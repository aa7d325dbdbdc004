//! Waits for a condition by trying again and again.
//!
//! Only a failure that time can cure is tried again. Any other error ends the wait immediately, so that a crash or a mistake in the
//! test is neither hidden by a later success nor reported as a timeout. The first cause of a known type decides:
//!
//! | Cause | Tried again |
//! |---|---|
//! | A server can't be reached, or drops the connection | Yes |
//! | A response | If it is 404, 409, 502, 503 or 504 |
//! | A command has failed | Unless it has crashed or can't be run, or `clusterctl` rejects its command line |
//! | Input or output | If the file or the peer isn't there, or the peer isn't ready for TLS |
//! | JSON or a number can't be read | No |
//! | None of these: the attempt itself says what is missing, as with `ensure!` | Yes |

use std::error::Error;
use std::io::{self, ErrorKind};
use std::num::{ParseFloatError, ParseIntError};
use std::time::{Duration, Instant};

use anyhow::ensure;

use crate::cargo::CommandFailed;
use crate::http::{RequestError, UnexpectedStatus};
use crate::stop;

/// Maximum time to wait for a condition. It is generous because CI machines are small and shared.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

/// The pause between two attempts is a tenth of the time waited so far, within these bounds. So a wait ends at most a tenth late,
/// and long waits leave the processors to other tests.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// Calls `attempt` until it succeeds and returns its result. Fails with the first error that time can't cure, with the last error
/// after [`WAIT_TIMEOUT`], or when the program was asked to stop.
pub fn wait_until<T>(what: &str, mut attempt: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let began = Instant::now();
    loop {
        let error = match attempt() {
            Ok(found) => return Ok(found),
            Err(error) => error,
        };
        if stop::requested() {
            return Err(error.context("asked to stop"));
        }
        if !may_pass(&error) {
            return Err(error.context(format!("unexpected error while waiting for {what}")));
        }
        if began.elapsed() > WAIT_TIMEOUT {
            return Err(error.context(format!("waited {} s for {what}", WAIT_TIMEOUT.as_secs())));
        }
        std::thread::sleep((began.elapsed() / 10).clamp(PAUSE_MIN, PAUSE_MAX));
    }
}

/// Waits until `condition` returns true. Its errors are treated as in [`wait_until`].
pub fn wait_for(what: &str, mut condition: impl FnMut() -> anyhow::Result<bool>) -> anyhow::Result<()> {
    wait_until(what, || {
        ensure!(condition()?, "not yet");
        Ok(())
    })
}

/// Whether an error may be gone at the next attempt.
fn may_pass(error: &anyhow::Error) -> bool {
    error.chain().find_map(may_cause_pass).unwrap_or(true)
}

/// Judges one cause of an error, if its type is known.
fn may_cause_pass(cause: &(dyn Error + 'static)) -> Option<bool> {
    if let Some(error) = cause.downcast_ref::<RequestError>() {
        return Some(!matches!(error, RequestError::Invalid(_)));
    }
    if let Some(response) = cause.downcast_ref::<UnexpectedStatus>() {
        return Some(matches!(response.status, 404 | 409 | 502..=504));
    }
    if let Some(command) = cause.downcast_ref::<CommandFailed>() {
        return Some(!command.is_broken());
    }
    if let Some(error) = cause.downcast_ref::<io::Error>()
        && error.kind() != ErrorKind::Other
    {
        // These kinds stand for a handshake or a certificate that TLS has refused.
        let is_tls = matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::Unsupported);
        return Some(is_tls || is_absence(error));
    }
    if cause.is::<serde_json::Error>() || cause.is::<ParseIntError>() || cause.is::<ParseFloatError>() {
        return Some(false);
    }
    None
}

/// Whether an error says that a file, a process or the other end of a connection isn't there.
fn is_absence(error: &io::Error) -> bool {
    let is_known_kind = matches!(
        error.kind(),
        ErrorKind::NotFound
            | ErrorKind::ConnectionRefused
            | ErrorKind::ConnectionReset
            | ErrorKind::ConnectionAborted
            | ErrorKind::NotConnected
            | ErrorKind::BrokenPipe
            | ErrorKind::UnexpectedEof
            | ErrorKind::HostUnreachable
            | ErrorKind::NetworkUnreachable
            | ErrorKind::AddrNotAvailable
            | ErrorKind::AddrInUse
            | ErrorKind::TimedOut
            | ErrorKind::WouldBlock
            | ErrorKind::Interrupted
    );
    is_known_kind || error.raw_os_error() == Some(libc::ESRCH)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use anyhow::{Context, anyhow};

    use super::*;
    use crate::cargo::output_of;
    use crate::http::{self, HttpResponse};

    /// Returns the number of attempts of a wait whose first attempt fails with this error, and whether the wait succeeds.
    fn outcome(error: anyhow::Error) -> (u32, bool) {
        let mut error = Some(error.context("a step of the test"));
        let mut attempts = 0;
        let result = wait_until("the second attempt", || {
            attempts += 1;
            error.take().map_or(Ok(()), Err)
        });
        (attempts, result.is_ok())
    }

    fn response(status: u16) -> anyhow::Error {
        HttpResponse { status, body: String::new(), retry_after: false }.success().unwrap_err()
    }

    fn script(text: &str) -> anyhow::Error {
        output_of(Command::new("sh").args(["-c", text])).unwrap_err()
    }

    #[test]
    fn an_error_that_time_can_cure_is_tried_again() {
        for error in [
            anyhow!("1 of 2 tasks run"),
            None::<()>.context("no task yet").unwrap_err(),
            http::tcp(crate::free_address().unwrap(), "GET", "/", &[]).unwrap_err().into(),
            response(404),
            response(503),
            script("exit 1"),
            std::fs::read("/proc/none/stat").unwrap_err().into(),
        ] {
            let text = format!("{error:#}");
            assert_eq!(outcome(error), (2, true), "{text}");
        }
    }

    #[test]
    fn an_unexpected_error_ends_a_wait_although_the_next_attempt_would_succeed() {
        for error in [
            response(400),
            response(403),
            response(500),
            script("exit 101"),
            script("kill -ABRT $$"),
            script("no-such-program"),
            output_of(&mut Command::new("no-such-program")).unwrap_err(),
            serde_json::from_str::<u32>("[]").unwrap_err().into(),
            "many".parse::<u32>().unwrap_err().into(),
            std::fs::read("/").unwrap_err().into(),
        ] {
            let text = format!("{error:#}");
            assert_eq!(outcome(error), (1, false), "{text}");
        }
    }
}
