//! Reads an answer in which a master sends one line for each change, and an empty one at least every five seconds.

use std::time::Duration;

use client::BodyStream;
use futures_util::{FutureExt, StreamExt};
use tokio::time::{Instant, timeout};

/// After this long without any line, the master counts as hung.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// What is shown of a wait also counts time, so a reader gets its turn at least this often.
const QUIET_MAX: Duration = Duration::from_secs(1);

/// What has come of an answer.
pub enum Heard {
    /// The latest line. Earlier ones that had not been read yet are skipped.
    Line(Vec<u8>),
    Nothing,
    /// The answer is over, or was cut off.
    End,
    /// The master hangs.
    Silence,
}

pub(crate) struct AnswerLines {
    /// `None` after its end.
    body: Option<BodyStream>,
    unread: Vec<u8>,
    heard_at: Instant,
}

impl AnswerLines {
    pub fn new(body: BodyStream) -> Self {
        Self { body: Some(body), unread: Vec::new(), heard_at: Instant::now() }
    }

    pub async fn next(&mut self) -> Heard {
        let Some(body) = &mut self.body else { return Heard::End };
        let Ok(first) = timeout(QUIET_MAX, body.next()).await else {
            return if self.heard_at.elapsed() > SILENCE_MAX { Heard::Silence } else { Heard::Nothing };
        };
        self.heard_at = Instant::now();

        let mut arrived = Some(first);
        while let Some(chunk) = arrived {
            let Some(Ok(chunk)) = chunk else {
                self.body = None;
                break;
            };
            self.unread.extend_from_slice(&chunk);
            arrived = body.next().now_or_never();
        }
        take_last_line(&mut self.unread).map_or(Heard::Nothing, Heard::Line)
    }
}

/// Removes all complete lines, and returns the last one that is not empty.
fn take_last_line(unread: &mut Vec<u8>) -> Option<Vec<u8>> {
    let end = unread.iter().rposition(|byte| *byte == b'\n')?;
    let lines = Vec::from_iter(unread.drain(..=end));
    lines.rsplit(|byte| *byte == b'\n').find(|line| !line.trim_ascii().is_empty()).map(<[u8]>::to_vec)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_whole_line_counts_and_a_part_of_the_next_one_waits() {
        let mut unread = b"1\n\n2\n\n3".to_vec();
        assert_eq!(take_last_line(&mut unread).as_deref(), Some(&b"2"[..]));
        assert_eq!((take_last_line(&mut unread), &unread[..]), (None, &b"3"[..]));
        assert_eq!(take_last_line(&mut b"\n".to_vec()), None);
    }
}
