//! Clusters, and an S3 server, on loopback ports.

pub mod dev_cluster;
pub mod process_cluster;
pub mod s3;
