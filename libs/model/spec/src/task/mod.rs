//! What masters and agents both have to know of a task: its runtime, image, ports and volumes.

pub mod agent_text;
pub mod fault;
pub mod host_paths;
pub mod image;
pub mod image_pull;
pub mod port_conflict;
pub mod registry;
pub mod runtime;
pub mod task_ports;
pub mod template;
pub mod volumes;
