//! What several pages are built from.

pub(crate) mod action;
pub(crate) mod assets;
pub(crate) mod charts;
pub(crate) mod elements;
pub(crate) mod heading;
pub(crate) mod layout;
pub(crate) mod short_document;
mod vendored;
