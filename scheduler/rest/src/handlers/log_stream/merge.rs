//! Puts the lines of several outputs into the order of their times. It holds one part of each.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use spec::streams::log_frame::LogFrame;
use spec::streams::log_stream::StreamFrame;
use spec::streams::log_time::parse_line_time;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::SILENCE_MAX;

/// What an output has written before the request.
pub(super) struct History {
    number: u16,
    frames: mpsc::Receiver<StreamFrame>,
    /// The part that is being sent, how much of it is, and the positions before and after it.
    part: Vec<u8>,
    sent: usize,
    positions: [u64; 2],
    /// That of the next line. Without a time, or if a clock was set back, a line is as old as the one before it.
    time: u64,
    is_within_line: bool,
}

impl History {
    pub fn new(number: u16, position: u64, frames: mpsc::Receiver<StreamFrame>) -> Self {
        Self {
            number,
            frames,
            part: Vec::new(),
            sent: 0,
            positions: [position; 2],
            time: 0,
            is_within_line: false,
        }
    }

    fn next_time(&mut self) -> u64 {
        let time = parse_line_time(&self.part[self.sent..]).filter(|_| !self.is_within_line);
        self.time = self.time.max(time.map_or(0, |(time, _)| time));
        self.time
    }

    /// Passes on frames without lines, and returns the time of the next line.
    async fn fill(&mut self, client: &mpsc::Sender<Vec<u8>>) -> Option<u64> {
        while self.sent == self.part.len() {
            let Ok(frame) = timeout(SILENCE_MAX, self.frames.recv()).await else {
                self.frames.close();
                continue;
            };
            let frame = frame?;
            if let StreamFrame::Log(LogFrame::Data { position, .. }) = frame {
                self.positions = [self.positions[1], position];
            }
            match frame {
                StreamFrame::Log(LogFrame::Data { data, .. }) if !data.is_empty() => {
                    (self.part, self.sent) = (data, 0)
                }
                other => client.send(other.encode(self.number)).await.ok()?,
            }
        }
        Some(self.next_time())
    }

    /// Returns a frame with the lines whose times are `due`.
    fn take(&mut self, is_due: impl Fn(u64) -> bool) -> Vec<u8> {
        let from = self.sent;
        while self.sent < self.part.len() && is_due(self.next_time()) {
            let end = self.part[self.sent..].iter().position(|byte| *byte == b'\n');
            (self.sent, self.is_within_line) =
                (end.map_or(self.part.len(), |end| self.sent + end + 1), end.is_none());
        }
        let position = self.positions[usize::from(self.sent == self.part.len())];
        StreamFrame::Log(LogFrame::Data { position, data: self.part[from..self.sent].to_vec() })
            .encode(self.number)
    }
}

/// Lines of the same time keep the order of their outputs.
pub(super) async fn run(mut all: Vec<History>, client: &mpsc::Sender<Vec<u8>>) {
    let times = join_all(all.iter_mut().map(|history| history.fill(client))).await;
    let mut next =
        times.into_iter().enumerate().filter_map(|(rank, time)| Some((time?, rank))).collect::<BTreeSet<_>>();
    while let Some((_, rank)) = next.pop_first() {
        let _ =
            client.send(all[rank].take(|time| next.first().is_none_or(|other| (time, rank) < *other))).await;
        next.extend(all[rank].fill(client).await.map(|time| (time, rank)));
    }
}
