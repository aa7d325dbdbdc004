//! Reads the text files that people write: definitions, settings and certificates.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use anyhow::{Context, ensure};

use crate::limits::TEXT_FILE_BYTES_MAX;

/// Returns how messages name a file.
pub fn shown_name(file: &str) -> &str {
    if file == "-" { "standard input" } else { file }
}

/// Reads a file, or standard input if `file` is `-`, in any encoding that [`spec::reader::decode`] knows.
pub fn read(file: impl AsRef<Path>) -> anyhow::Result<String> {
    let (file, path) = (file.as_ref(), file.as_ref().to_string_lossy());
    let name = shown_name(&path);
    let input: Box<dyn Read> = match path == "-" {
        true => Box::new(io::stdin()),
        false => Box::new(File::open(file).with_context(|| format!("cannot open {name}"))?),
    };
    let mut bytes = Vec::new();
    let read = input.take(TEXT_FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes);
    read.with_context(|| format!("cannot read {name}"))?;
    ensure!(
        bytes.len() <= TEXT_FILE_BYTES_MAX,
        "{name} is larger than {} MiB: split it",
        TEXT_FILE_BYTES_MAX >> 20
    );
    spec::reader::decode(&bytes).with_context(|| name.to_owned())
}
