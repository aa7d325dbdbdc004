//! What the program prints: lines on a terminal, and tables.

pub mod standing;
pub mod table;
pub mod terminal;
pub mod transfer_progress;
