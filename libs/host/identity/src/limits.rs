//! The limits of this crate that users can reach. Each has a row in `docs/limits.md`, which says what happens beyond it.

/// Bytes of a certificate chain in PEM, and of the CAs of an ACME directory. Usual chains have 3 to 6 KiB.
pub const CERTIFICATE_CHAIN_BYTES_MAX: usize = 16 << 10;
