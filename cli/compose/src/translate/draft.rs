//! The app of one service, while it is being written.

use spec::app::DockerParameter;

use super::definition::AppDefinition;
use super::setting::Setting;

pub(super) struct AppDraft<'a> {
    /// The name of the service.
    pub name: String,
    pub service: Setting<'a>,
    pub app: AppDefinition,
    /// Whether it writes to storage that outlives its tasks, which two of them may not be able to share.
    pub writes_data: bool,
    /// Whether an update stops it first only because it is a single container that gets no connections.
    pub stops_first_as_worker: bool,
}

impl AppDraft<'_> {
    /// Adds an option of `docker run`.
    pub fn parameter(&mut self, key: &str, value: &str) {
        let parameter = DockerParameter { key: key.to_owned(), value: value.to_owned() };
        push_unique(&mut self.app.container.docker.parameters, parameter);
    }

    pub fn is_global(&self) -> bool {
        self.app.per_agent
    }

    /// Whether it is in the network of the project.
    pub fn has_network(&self) -> bool {
        !matches!(self.service.get("network_mode").value.as_str(), Some("host" | "none"))
    }
}

pub(super) fn push_unique<T: PartialEq>(list: &mut Vec<T>, element: T) {
    if !list.contains(&element) {
        list.push(element);
    }
}
