//! Walks directories and writes archives, without following links.
