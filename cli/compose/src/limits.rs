//! The bounds of what a Compose project may contain.

/// Size of one Compose file, env file or label file. Large projects have some tens of KiB.
pub(crate) const FILE_BYTES_MAX: usize = 1 << 20;
/// Number of times that a project may read a file, through `include`, `extends` and `env_file`.
pub(crate) const FILE_READS_MAX: usize = 4096;
/// Size of a project after aliases, variables, `extends` and port ranges are expanded. Each value counts as its text
/// plus [`VALUE_BYTES`].
pub(crate) const EXPANDED_BYTES_MAX: usize = 32 << 20;
/// What a value counts towards `EXPANDED_BYTES_MAX` besides its text.
pub const VALUE_BYTES: usize = 64;
/// Depth of lists and maps, of defaults within defaults, and of chains of `extends` or `include`. It bounds the stack.
pub const NESTING_MAX: usize = 32;
/// Number of places in a file that Compose tolerates although YAML does not. Each makes the parser start again.
pub(crate) const TOLERATED_MISTAKES_MAX: usize = 256;
