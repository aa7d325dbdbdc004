//! The app of one service, while it is being written.

use serde_json::{Value, json};

use super::setting::Setting;

pub(super) struct AppDraft<'a> {
    /// The name of the service.
    pub name: String,
    pub service: Setting<'a>,
    pub app: Value,
    /// Whether it writes to storage that outlives its tasks, which two of them may not be able to share.
    pub writes_data: bool,
}

impl AppDraft<'_> {
    /// Returns a field such as `container.docker.image`, which is created if necessary.
    pub fn field(&mut self, path: &str) -> &mut Value {
        path.split('.').fold(&mut self.app, |value, key| &mut value[key])
    }

    pub fn set(&mut self, path: &str, value: impl Into<Value>) {
        *self.field(path) = value.into();
    }

    /// Adds an element to a list that does not have it yet.
    pub fn push(&mut self, path: &str, element: Value) {
        match self.field(path) {
            Value::Array(list) if list.contains(&element) => {}
            Value::Array(list) => list.push(element),
            field => *field = json!([element]),
        }
    }

    /// Adds an option of `docker run`.
    pub fn parameter(&mut self, key: &str, value: &str) {
        self.push("container.docker.parameters", json!({"key": key, "value": value}));
    }

    pub fn is_global(&self) -> bool {
        self.app["perAgent"] == true
    }

    /// Whether it is in the network of the project.
    pub fn has_network(&self) -> bool {
        !matches!(self.service.get("network_mode").value.as_str(), Some("host" | "none"))
    }
}
