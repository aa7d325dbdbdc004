//! What changes would do.

use spec::explain::field_change::FieldChange;

use crate::{PlannedEviction, StepInfo};

described_objects! {
    /// What a change of apps would do.
    pub struct ChangePlan {
        pub apps: Vec<AppPlan>,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub removed: Vec<RemovedApp>,
        /// Steps of the deployment; 0 if there would be none.
        pub steps: usize,
    }

    /// What a change would do to one app.
    pub struct AppPlan {
        pub app: String,
        /// Whether the app does not exist yet.
        pub created: bool,
        pub changes: Vec<FieldChange>,
        /// The number of instances afterwards.
        pub instances: u32,
        /// Tasks that would be started.
        pub started: u32,
        /// Tasks that new ones would replace.
        pub replaced: usize,
        /// Some of these.
        pub replaced_tasks: Vec<String>,
        /// How many of the new tasks would find no room.
        pub without_room: u32,
        /// Why they would not.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub no_room: Option<String>,
        /// The tasks of others that would be evicted to make room.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub evictions: Vec<PlannedEviction>,
    }

    /// An app that would be removed.
    pub struct RemovedApp {
        pub app: String,
        /// Its tasks, which would end.
        pub tasks: u32,
        /// Whether persistent volumes would be deleted.
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        pub deletes_data: bool,
    }

    /// What saving a job would do.
    pub struct JobPlan {
        pub job: String,
        /// Whether the job does not exist yet.
        pub created: bool,
        pub changes: Vec<FieldChange>,
    }

    /// The definitions of a set that would be rejected.
    pub struct Rejections {
        pub rejections: Vec<RejectedDefinition>,
    }

    /// A definition that would be rejected.
    #[schemars(inline)]
    pub struct RejectedDefinition {
        /// The position of the definition; absent if several are rejected together.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub index: Option<usize>,
        /// The reasons.
        pub errors: Vec<String>,
    }
}

objects! {
    /// The answer to a dry run. All but the steps are extensions.
    pub struct DryRun {
        pub steps: Vec<StepInfo>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub apps: Option<Vec<AppPlan>>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub removed: Option<Vec<RemovedApp>>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub groups: Option<Vec<GroupPlan>>,
    }

    /// A group that would be created, changed or removed. Those that merely appear with their first app are left out.
    pub struct GroupPlan {
        pub group: String,
        pub created: bool,
        pub removed: bool,
        pub changes: Vec<FieldChange>,
    }
}
