//! What helps to write a command line: settings files, completions, tips and the reference page.

pub mod completion;
pub mod foreign_verbs;
pub mod known_names;
pub mod reference;
pub mod settings;
