//! Tests of repositories in a directory.
