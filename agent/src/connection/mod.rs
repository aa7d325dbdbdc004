//! What connections to masters need: the certificate that opens them, and the definitions that arrive on them.

pub(crate) mod certificates;
pub mod definition_cache;
