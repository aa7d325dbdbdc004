//! Follows the log of a task whose output was not recorded, and measures it, since a log may have dropped or changed some.

use anyhow::Context;
use client::MasterClient;
use futures_util::StreamExt;
use futures_util::future::join_all;

use super::log_lines::{LineFormat, is_error, take_lines, write_all};
use super::log_tasks::{LogTask, log_path};
use crate::args::{LogFile, Output};

/// What was printed of a task's logs.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PrintedAmount {
    pub bytes: usize,
    pub lines: usize,
    /// Whether it contains U+FFFD, which Docker's `json-file` driver writes in place of invalid UTF-8.
    pub has_replacement: bool,
}

pub(crate) async fn print_task(
    master: &MasterClient,
    output: Output,
    task: &LogTask,
) -> anyhow::Result<PrintedAmount> {
    let amount = std::cell::Cell::new(PrintedAmount::default());
    let print = async |file: LogFile| {
        let path = format!("{}&follow=true&timestamps=false", log_path(task, file));
        let format = task
            .instance
            .iter()
            .fold(LineFormat::new(output, task, file), |format, name| format.with_name(name, 0));
        let (mut chunks, mut line, mut is_over) = (master.stream(&path, "*/*").await?, Vec::new(), false);
        while !is_over {
            let chunk = chunks
                .next()
                .await
                .transpose()
                .with_context(|| format!("the log of {} broke off", task.id))?;
            is_over = chunk.is_none();
            let lines =
                if let Some(chunk) = chunk { take_lines(&mut line, &chunk) } else { line.split_off(0) };
            let (mut text, mut printed) = (Vec::new(), amount.get());
            for line in lines.split_inclusive(|byte| *byte == b'\n') {
                format.add_line(line, &mut text);
                (printed.bytes, printed.lines) = (printed.bytes + line.len(), printed.lines + 1);
                printed.has_replacement |=
                    line.utf8_chunks().any(|it| it.valid().contains(char::REPLACEMENT_CHARACTER));
            }
            amount.set(printed);
            write_all(vec![(text, is_error(output, file))]).await?;
        }
        anyhow::Ok(())
    };
    join_all(LogFile::ALL.map(&print)).await.into_iter().collect::<anyhow::Result<()>>()?;
    Ok(amount.get())
}
