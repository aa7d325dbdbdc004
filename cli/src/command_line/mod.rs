//! What helps to write a command line: settings files, completions, tips and the reference page.

pub mod completion;
pub mod foreign_verbs;
pub mod help;
pub mod known_names;
pub mod reference;
pub mod settings;
#[cfg(test)]
mod tests;
