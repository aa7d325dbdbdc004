//! Reads Compose projects, and translates them into definitions.
