//! Records with a checksum: a CRC32 over the record's key and its bytes, followed by the bytes. The checksum
//! includes the key, so that a record in the place of another one is detected.

/// Length of a checksum in bytes.
pub(super) const CHECKSUM_BYTES: usize = 4;

/// Returns `bytes` with their checksum in front.
pub(super) fn add_checksum(key: &[u8], bytes: &[u8]) -> Vec<u8> {
    let mut record = Vec::with_capacity(CHECKSUM_BYTES + bytes.len());
    record.extend_from_slice(&checksum(key, bytes).to_le_bytes());
    record.extend_from_slice(bytes);
    record
}

/// Returns the bytes of a record without the checksum, or `None` if the record is damaged.
pub(super) fn verify_checksum<'a>(key: &[u8], record: &'a [u8]) -> Option<&'a [u8]> {
    let (head, bytes) = record.split_first_chunk::<CHECKSUM_BYTES>()?;
    (u32::from_le_bytes(*head) == checksum(key, bytes)).then_some(bytes)
}

/// Returns the checksum of `bytes` that are stored under `key`.
pub(super) fn checksum(key: &[u8], bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(key);
    hasher.update(bytes);
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checksum_detects_changed_bits_and_another_key() {
        let record = add_checksum(b"7", b"payload");
        assert_eq!(verify_checksum(b"7", &record), Some(&b"payload"[..]));
        assert_eq!(verify_checksum(b"8", &record), None);
        for at in 0..record.len() * 8 {
            let mut damaged = record.clone();
            damaged[at / 8] ^= 1 << (at % 8);
            assert_eq!(verify_checksum(b"7", &damaged), None, "bit {at}");
        }
        assert_eq!(verify_checksum(b"7", &record[..record.len() - 1]), None);
        assert_eq!(verify_checksum(b"7", b"abc"), None);
    }
}
