//! DNS messages as bytes: `packet` reads and changes them, and `answer` encodes records.

pub mod answer;
pub mod packet;
