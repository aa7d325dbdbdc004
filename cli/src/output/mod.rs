//! What the program prints: lines on a terminal, tables, and words for a shell.

pub mod shell;
pub mod standing;
pub mod table;
pub mod terminal;
pub mod transfer_progress;
