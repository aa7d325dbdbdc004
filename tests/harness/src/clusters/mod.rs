//! Clusters, and an S3 server, on loopback ports.

pub mod backed_up_volume;
pub mod dev_cluster;
pub mod process_cluster;
pub mod s3;
pub mod s3_proxy;
