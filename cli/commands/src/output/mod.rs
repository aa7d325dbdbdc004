//! What the program prints: lines on a terminal, tables and questions.

pub(crate) mod cells;
pub(crate) mod firewall;
pub(crate) mod listing;
pub(crate) mod question;
pub(crate) mod requests;
pub mod standing;
pub mod table;
pub mod terminal;
pub mod transfer_progress;
