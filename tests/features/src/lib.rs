//! Lets the tests of one crate reuse the build of all tests. This crate has no code.
//!
//! Cargo gives a library only the features that the selected packages ask for, so `-p CRATE` alone compiles libraries again with
//! fewer features. `cargo test-crate CRATE` selects this package too, whose dependencies ask for the same features as the whole
//! workspace. It has no tests, so nothing is built for it. A tidy test names each library for which the two builds differ.
