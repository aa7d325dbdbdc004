//! The names that a project, its services and its volumes have in a cluster.

pub(super) use spec::task::host_paths::name_of_path as of_path;

/// The label of an app that names its project.
pub const PROJECT_LABEL: &str = "com.docker.compose.project";
/// The label of an app that names its service.
pub const SERVICE_LABEL: &str = "com.docker.compose.service";
/// The beginning of the names of volumes that are declared `external`.
pub(super) const EXTERNAL: &str = "external.";

/// Returns the group of a project.
pub fn group_id(project: &str) -> String {
    format!("/{}", segment(project))
}

/// Returns the app of a service.
pub fn app_id(project: &str, service: &str) -> String {
    format!("{}/{}", group_id(project), segment(service))
}

/// Whether the shared volume with this id belongs to the user rather than to the project.
pub(crate) fn is_external_volume(id: &str) -> bool {
    id.rsplit('/').next().is_some_and(|name| name.starts_with(EXTERNAL))
}

/// Ids have only lower-case letters, digits and inner hyphens.
pub(super) fn segment(name: &str) -> String {
    name.to_ascii_lowercase().replace(|c: char| !c.is_ascii_alphanumeric(), "-").trim_matches('-').to_owned()
}

/// Returns a regular expression for exactly this text.
pub(super) fn literal_pattern(text: &str) -> String {
    text.chars().flat_map(|c| r"\.+*?()|[]{}^$".contains(c).then_some('\\').into_iter().chain([c])).collect()
}
