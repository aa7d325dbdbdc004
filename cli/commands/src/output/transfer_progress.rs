//! Shows how far an upload or a download is, on standard error if that is a terminal.

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use transfer::TransferBody;

use super::terminal;

const WITH_TOTAL: &str = "{msg} [{bar:24}] {bytes}/{total_bytes}, {bytes_per_sec}";
const WITHOUT_TOTAL: &str = "{msg} {bytes}, {bytes_per_sec}";

/// The progress of a transfer. Clones share it, and its line is erased with the last one.
#[derive(Clone, Debug)]
pub struct TransferProgress(ProgressBar);

impl TransferProgress {
    /// Begins a line with this label.
    pub fn new(label: &str, total_bytes: Option<u64>) -> Self {
        let bar =
            ProgressBar::no_length().with_style(style(WITHOUT_TOTAL)).with_finish(ProgressFinish::AndClear);
        let progress = Self(bar.with_message(terminal::printable(label)));
        total_bytes.into_iter().for_each(|total| progress.set_total(total));
        progress
    }

    /// Returns a progress that is never shown.
    pub fn hidden() -> Self {
        Self(ProgressBar::hidden())
    }

    /// Sets the number of bytes to transfer.
    pub(crate) fn set_total(&self, bytes: u64) {
        if self.0.length().is_none() {
            self.0.set_style(style(WITH_TOTAL));
        }
        self.0.set_length(bytes);
    }

    /// Counts transferred bytes.
    pub fn add(&self, bytes: u64) {
        self.0.inc(bytes);
    }

    /// Counts from zero again, for another attempt.
    pub fn restart(&self) {
        self.0.reset();
    }

    /// Counts the bytes of a body as they pass.
    pub fn counting(&self, body: TransferBody) -> TransferBody {
        let progress = self.clone();
        body.counted(move |bytes| progress.add(bytes))
    }

    /// Hides the line while `print` runs.
    pub fn suspend(&self, print: impl FnOnce()) {
        self.0.suspend(print);
    }

    /// Erases the line, and returns the number of transferred bytes.
    pub fn finish(&self) -> u64 {
        let bytes = self.0.position();
        self.0.finish_and_clear();
        bytes
    }
}

fn style(template: &str) -> ProgressStyle {
    ProgressStyle::with_template(template)
        .unwrap_or_else(|_| ProgressStyle::default_bar())
        .progress_chars("=> ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_bytes_that_have_passed_are_counted_whatever_the_total_is() {
        let progress = TransferProgress::new("sending", Some(100));
        progress.add(5);
        progress.counting(vec![0_u8; 20].into()).into_bytes(20).await.unwrap();
        assert_eq!(progress.finish(), 25);
        assert!(
            [WITH_TOTAL, WITHOUT_TOTAL].iter().all(|template| ProgressStyle::with_template(template).is_ok())
        );
    }
}
