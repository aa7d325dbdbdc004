//! `/v1/projects`: Compose projects.

use base::time::Timestamp;

use crate::{AppInfo, GroupReleaseInfo, RouteInfo, VolumeInfo};

described_objects! {
    pub struct ProjectList {
        /// They have their services, and none of the other lists.
        pub projects: Vec<ProjectInfo>,
    }

    /// A Compose project, or what is left of it.
    #[schemars(rename = "Project")]
    pub struct ProjectInfo {
        pub group: String,
        /// `null` if it has no services.
        pub name: Option<String>,
        /// The services, and the commands of `compose run`.
        pub services: Vec<ServiceInfo>,
        /// The apps in and below its group that are neither.
        pub other_apps: Vec<String>,
        pub routes: Vec<RouteInfo>,
        pub volumes: Vec<VolumeInfo>,
        pub schedules: Vec<ServiceSchedule>,
        /// Its variables in the cluster, without their values.
        pub variables: Vec<VariableName>,
        /// The newest first.
        pub releases: Vec<GroupReleaseInfo>,
    }

    /// A service, with its app and the tasks of that.
    #[schemars(inline)]
    pub struct ServiceInfo {
        pub name: String,
        pub project: String,
        /// Whether `compose run` has made it.
        pub one_off: bool,
        pub app: AppInfo,
    }

    /// A variable of a project.
    #[schemars(inline)]
    pub struct VariableName {
        pub name: String,
        /// `null` if masters before 0.7 have stored its value.
        pub changed_at: Option<Timestamp>,
    }

    /// When a service runs.
    #[schemars(inline)]
    pub struct ServiceSchedule {
        pub service: String,
        pub cron: String,
        pub timezone: String,
        /// `null` while it is stopped.
        pub next_at: Option<Timestamp>,
    }
}
