//! What a task passes before its first process starts.

use std::net::Ipv4Addr;

use super::RuntimeError;

/// One task's part in the firewall of its machine.
pub trait TaskGate: Send + Sync + std::fmt::Debug {
    /// Returns when the kernel keeps outsiders from the task, and the task from other groups. `cgroup` is the id of its control
    /// group, if it is on the host network. It blocks.
    fn admit(&self, cgroup: Option<u64>) -> Result<(), RuntimeError>;

    /// Whether the task may connect to an address, so that the agent may do so for it.
    fn may_call(&self, address: Ipv4Addr) -> bool;
}
