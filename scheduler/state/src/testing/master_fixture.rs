//! Builds the records of masters.

use base::ids::MasterId;
use uuid::Uuid;

use crate::model::{MasterEntry, MasterInfo};

/// Returns name and addresses of a master.
pub fn info(name: &str) -> MasterInfo {
    MasterInfo {
        name: name.to_owned(),
        http: "127.0.0.1:8080".to_owned(),
        rpc: "127.0.0.1:5050".parse().unwrap(),
        dns: "127.0.0.1:53".parse().unwrap(),
        version: "1".to_owned(),
    }
}

/// Returns the state's record of a master; its join ticket is its id.
pub fn entry(id: u64, name: &str) -> MasterEntry {
    MasterEntry { id: MasterId(id), ticket: Uuid::from_u128(u128::from(id)), info: info(name) }
}
