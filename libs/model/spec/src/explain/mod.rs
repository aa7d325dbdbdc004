//! Tells people what is wrong with a document, and what it changes.

pub mod document_hints;
pub mod error_words;
pub mod field_change;
pub mod masking;
pub mod text_mask;
