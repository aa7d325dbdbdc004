//! The schemas of requests and responses, derived from their types. A test compares them with the responses of a master.

use api::*;
use schemars::Schema;
use schemars::generate::SchemaSettings;
use schemars::transform::RecursiveTransform;
use serde_json::{Map, Value};
use spec::job::{Job, Schedule};

/// Returns all schemas by name.
pub(super) fn all() -> Map<String, Value> {
    let mut settings =
        SchemaSettings::draft2020_12().for_serialize().with_transform(RecursiveTransform(tidy));
    settings.definitions_path = "/components/schemas".into();
    let mut generator = settings.into_generator();
    macro_rules! add {
        ($($type:ty),*) => { $(generator.subschema_for::<$type>();)* };
    }
    add!(
        Job,
        Schedule,
        ErrorBody,
        Confirmation,
        DeploymentResult,
        AppList,
        OneApp,
        AppsBelow,
        VersionList,
        ChangePlan
    );
    add!(
        TaskList,
        TaskIds,
        FoundTasks,
        KilledTasks,
        DeploymentInfo,
        QueueList,
        GroupInfo,
        GroupChange,
        GroupRole,
        JobInfo
    );
    add!(
        JobQueue,
        JobPlan,
        JobsInfo,
        ClusterStatus,
        AppStatus,
        AgentList,
        OneAgent,
        MasterList,
        AuthorityInfo,
        JoinTokenList
    );
    add!(
        NewJoinToken,
        CallerInfo,
        AccessTokenList,
        NewAccessToken,
        Policies,
        SecretList,
        AuditPage,
        LeaderInfo,
        ServerInfo
    );
    add!(LogLevels, Plugins, Rejections);
    let mut schemas = generator.take_definitions(true);
    schemas.sort_keys();
    schemas
}

/// Takes out of a derived schema what says more about Rust than about the API.
fn tidy(schema: &mut Schema) {
    if let Some(Value::String(description)) = schema.get_mut("description") {
        *description = description.replace('\n', " ");
    }
    // OpenAPI does not know formats such as `uint`.
    if schema.get("format").is_some_and(|format| format != "date-time") {
        schema.remove("format");
    }
    // `None` is written as `null` only in a field that is always there, or that says so.
    let required = schema.get("required").and_then(Value::as_array).cloned().unwrap_or_default();
    let fields = schema.get_mut("properties").and_then(Value::as_object_mut);
    for (name, field) in fields.into_iter().flatten() {
        let Some(field) = field.as_object_mut() else { continue };
        if field.shift_remove("nullable").is_none() && !required.iter().any(|other| other == name) {
            forbid_null(field);
        }
    }
}

fn forbid_null(field: &mut Map<String, Value>) {
    if let Some(Value::Array(types)) = field.get("type")
        && let [only, null] = &types[..]
        && null == "null"
    {
        field.insert("type".to_owned(), only.clone());
    }
    if let Some(Value::Array(forms)) = field.get("anyOf")
        && let [Value::Object(only), null] = &forms[..]
        && null["type"] == "null"
    {
        *field = only.clone().into_iter().chain(field.clone()).filter(|(key, _)| key != "anyOf").collect();
    }
}
