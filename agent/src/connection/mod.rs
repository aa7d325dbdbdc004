//! What connections to masters need: the certificate that opens them, the definitions that arrive on them, and tunnels for bulk data.

pub(crate) mod certificates;
pub mod definition_cache;
pub(crate) mod leader_client;
pub(crate) mod peers;
