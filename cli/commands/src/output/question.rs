//! Asks for a confirmation at a terminal.

use std::io::{self, IsTerminal};

use anyhow::Context;

use crate::output::terminal;

/// Asks a question if a person can answer it. Elsewhere the answer is yes.
pub async fn confirm(question: &str) -> anyhow::Result<bool> {
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        return Ok(true);
    }
    let context = crate::contexts::ACTIVE.get().map(|context| format!("context {}: ", context.name));
    terminal::print_error(&format!("{}{question}", context.unwrap_or_default()));
    let (sender, answer) = tokio::sync::oneshot::channel();
    // A thread of its own: the runtime waits for its threads, also after Ctrl-C.
    std::thread::spawn(move || {
        let mut line = String::new();
        let read = io::stdin().read_line(&mut line);
        let _interrupted = sender.send(read.map(|_| line));
    });
    let line = answer.await?.context("cannot read the answer")?;
    Ok(matches!(line.trim(), "y" | "Y" | "yes"))
}
