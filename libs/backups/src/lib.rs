//! Repositories in restic's format, in a bucket or a directory.
