//! The limits of this crate. Those that ordinary use can reach also have a row in `docs/limits.md`.

/// Bytes of a certificate chain in PEM, and of the CAs of an ACME directory. Usual chains have 3 to 6 KiB. A larger one is rejected.
pub const CERTIFICATE_CHAIN_BYTES_MAX: usize = 16 << 10;
