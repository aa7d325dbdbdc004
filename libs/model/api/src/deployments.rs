//! Deployments, and what they wait for (marathon.md section 1.6).

use base::time::Timestamp;

use crate::{Keyword, ReadinessResult, StandingInfo};

described_objects! {
    /// A change that was accepted.
    pub struct DeploymentResult {
        /// The new version of the apps.
        pub version: Timestamp,
        /// The deployment that carries out the change.
        pub deployment_id: String,
    }

    /// A running deployment.
    #[schemars(rename = "Deployment")]
    pub struct DeploymentInfo {
        pub id: String,
        /// When it began.
        pub version: Timestamp,
        /// The apps that it changes.
        pub affected_apps: Vec<String>,
        /// The pods that it changes. With `extensions=true` they count as apps, here and in the actions.
        pub affected_pods: Vec<String>,
        pub steps: Vec<StepInfo>,
        pub current_actions: Vec<StepAction>,
        /// The step in progress, from 1; 0 if none has begun.
        pub current_step: usize,
        /// Extension: the deployments that have to end before this one goes on.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub after: Vec<String>,
        /// Extension: the deployment that this one takes back.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub reverts: Option<String>,
        pub total_steps: usize,
        /// Extension: what it waits for, the most important first.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub waits: Option<Vec<WaitInfo>>,
    }

    /// A step of a deployment.
    #[schemars(rename = "Step")]
    pub struct StepInfo {
        pub actions: Vec<StepAction>,
    }

    /// What a step does to one app or pod.
    pub struct StepAction {
        /// Such as `RestartApplication` or `RestartPod`.
        pub action: Keyword,
        #[serde(skip_serializing_if = "String::is_empty")]
        pub app: String,
        /// In place of `app`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub pod: Option<String>,
        /// Only in `currentActions`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub readiness_check_results: Option<Vec<ReadinessResult>>,
    }

    /// One cause for which a deployment waits, or for which an app is not as it should be.
    #[schemars(rename = "Wait")]
    pub struct WaitInfo {
        /// What a person has to do, if the wait does not end by itself.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub advice: Option<String>,
        /// What keeps an agent from starting or ending the tasks. The reason has it too.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub agent_problem: Option<String>,
        pub app: String,
        /// The kind of wait, such as `placement`.
        pub cause: Keyword,
        /// For the cause `health`: whether a check has failed, and not only has no result yet.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub check_failed: Option<bool>,
        /// Tasks that are missing or not as they must be.
        pub count: usize,
        /// True if a task has failed its check `maxConsecutiveFailures` times, and stays because of `keepUnhealthy`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub kept_unhealthy: Option<bool>,
        /// Whether the wait ends only if a person does something.
        pub needs_person: bool,
        /// What an agent says about the launch of the first task, such as the progress of an image.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub progress: Option<String>,
        /// The reason in words.
        pub reason: String,
        pub since: Timestamp,
        /// The place in the queue, if tasks wait for resources.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub standing: Option<StandingInfo>,
        /// Some of the tasks.
        pub tasks: Vec<String>,
        /// When it ends by itself, if that is known.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub until: Option<Timestamp>,
    }
}

impl WaitInfo {
    /// Whether a deployment has stopped until a person decides how it goes on.
    pub fn is_decision(&self) -> bool {
        matches!(self.cause(), crate::WaitKind::Failure | crate::WaitKind::Promotion)
    }

    /// Returns the reason, and what a person has to do. The choices of a decision are left to the outcome of the change.
    pub fn reason_and_advice(&self) -> String {
        match &self.advice {
            Some(advice) if !self.is_decision() => format!("{}; to do: {advice}", self.reason),
            _ => self.reason.clone(),
        }
    }
}
