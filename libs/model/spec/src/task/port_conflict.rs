//! Failures of tasks whose port or address is not free, as text: agents report them in the message of a task.

/// Returns the reason why a container with this host port does not start.
pub fn taken_text(port: impl std::fmt::Display) -> String {
    format!("host port {port} is taken by another program or container on the machine")
}

/// Adds to the message about the end of a task that its address was in use.
pub fn with_used_address(message: &str) -> String {
    format!("{message}; its log says that an address is in use")
}

/// Adds to the message about the end of a task that it was not permitted to listen, and on which port if that is known.
pub fn with_refused_port(message: &str, port: Option<u16>) -> String {
    let port = port.map_or_else(String::new, |port| format!(" on port {port}"));
    format!("{message}; its log says that it was not permitted to listen{port}")
}

/// Returns the part of a definition that ends old tasks before new ones start. This `share` of the instances stays.
pub fn strategy_to_end_first(share: &str) -> String {
    format!("`\"upgradeStrategy\": {{\"minimumHealthCapacity\": {share}, \"maximumOverCapacity\": 0}}`")
}
