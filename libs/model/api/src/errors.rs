//! The body of an answer with an error status (marathon.md section 3, metronome.md section 1).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// What is wrong with a document.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
#[schemars(inline)]
pub enum ErrorDetails {
    /// The fields that are wrong.
    Fields(Vec<FieldErrors>),
    /// Why it is not JSON.
    Parser(String),
    /// A form of a later release.
    #[schemars(skip)]
    Other(Value),
}

described_objects! {
    /// Why a request was refused or has failed.
    #[schemars(rename = "Error")]
    pub struct ErrorBody {
        /// The job of a run that does not exist.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub job_spec: Option<String>,
        /// The job, schedule or run that does not exist.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub id: Option<String>,
        /// What is wrong.
        pub message: String,
        /// The fields of the document that are wrong, with the reasons, or why it is not JSON.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub details: Option<ErrorDetails>,
        /// The path of the request, in some errors of the routes for jobs.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub request_path: Option<String>,
        /// Deployments that change the same apps. `force=true` cancels them.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub deployments: Vec<BlockingDeployment>,
        /// The details in words, and what to write instead, from `/v1/plan`, `/v1/plan/job` and dry runs of groups.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub hints: Option<Vec<String>>,
        /// Beside `hints`: the changes of policies that resolve the details, if they resolve all of them.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub grants: Vec<spec::MissingGrant>,
    }

    /// What is wrong with one field.
    pub struct FieldErrors {
        pub path: String,
        pub errors: Vec<String>,
    }

    /// A deployment that locks apps of a refused change.
    #[schemars(inline)]
    pub struct BlockingDeployment {
        pub id: String,
        /// Extension: whether nothing is lost with the deployment, so that `force=true` can be sent without a question.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub replaceable: Option<bool>,
        /// Extension: the apps of the deployment that the request does not name.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub other_apps: Option<Vec<String>>,
    }
}
