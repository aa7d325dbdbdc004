//! Files with keys: PEM text with a label of our own, which only this user can read, and PEM text of certificates.

use std::fs;
use std::io;
use std::path::Path;

use pem::{EncodeConfig, LineEnding, Pem};
use serde::Serialize;
use serde::de::DeserializeOwned;
use system::files;

/// Replaces the file `path` by one with `value`, which is on disk when this returns.
pub fn write(path: &Path, label: &str, value: &impl Serialize) -> io::Result<()> {
    let bytes = postcard::to_allocvec(value).map_err(io::Error::other)?;
    files::write_atomic(path, to_pem(label, &bytes).as_bytes(), true)
}

/// Reads a file of [`write()`]; `None` if it does not exist.
pub fn read<T: DeserializeOwned>(path: &Path, label: &str) -> io::Result<Option<T>> {
    let text = match fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        text => text?,
    };
    let value = from_pem(label, &text).and_then(|bytes| postcard::from_bytes(&bytes).ok());
    let damaged = || io::Error::new(io::ErrorKind::InvalidData, format!("it does not contain {label}"));
    value.map(Some).ok_or_else(damaged)
}

/// Returns the PEM text of some bytes.
pub fn to_pem(label: &str, bytes: &[u8]) -> String {
    pem::encode_config(&Pem::new(label, bytes), EncodeConfig::new().set_line_ending(LineEnding::LF))
}

/// Returns the bytes of the first part with this label.
pub fn from_pem(label: &str, text: &str) -> Option<Vec<u8>> {
    let parts = pem::parse_many(text).ok()?;
    parts.into_iter().find(|part| part.tag() == label).map(Pem::into_contents)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn a_key_file_is_private_and_read_as_it_was_written() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("keys.pem");
        assert_eq!(read::<Vec<u8>>(&path, "TEST").unwrap(), None);
        let value: Vec<u8> = (0..200).collect();
        write(&path, "TEST", &value).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
        assert_eq!(read(&path, "TEST").unwrap(), Some(value));
        assert!(read::<Vec<u8>>(&path, "OTHER").is_err());
        fs::write(&path, "-----BEGIN TEST-----").unwrap();
        assert!(read::<Vec<u8>>(&path, "TEST").is_err());
    }
}
