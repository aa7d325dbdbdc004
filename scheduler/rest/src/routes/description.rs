//! `GET /v2/openapi.json`: describes the routes for people and programs. Tests compare it with what masters answer.

use std::sync::LazyLock;

use axum::http::StatusCode;
use axum::response::Response;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::Serialize;
use serde_json::{Map, Value, json};
use spec::validation::field::{self, Field};

use super::ApiOperation;
use super::matching::PathParameter;
use super::table::all_routes;
use crate::openapi;
use crate::responses::response;

/// What all operations have in common.
const DESCRIPTION: &str = "\
The REST API has the paths, documents and errors of Marathon, and for jobs those of Metronome. Every master answers: one that \
does not lead sends the request on to the leader. What is read contains every change that was acknowledged before.

Bodies are JSON and have at most 1 MiB. A change of apps answers with the id of its deployment, which goes on after the answer. \
Apps, groups and jobs have an `ETag`. A change with `If-Match` is refused if it has changed.";

/// What a route is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) enum Topic {
    Apps,
    Pods,
    Tasks,
    Deployments,
    Groups,
    Jobs,
    Uploads,
    Volumes,
    Routes,
    Network,
    Status,
    Agents,
    Masters,
    Certificates,
    Rights,
    /// The pages and what they load. Their responses have headers for browsers.
    WebUi,
    Other,
}

/// The topics that are a part of the API, in the order of `docs/api.md`.
const TOPICS: &[(Topic, &str)] = &[
    (Topic::Apps, "Programs that keep running."),
    (
        Topic::Pods,
        "Containers that run together. With `extensions=true` the routes of apps and tasks take pods, too.",
    ),
    (Topic::Tasks, "What runs on the agents."),
    (Topic::Deployments, "Changes of apps that are in progress."),
    (Topic::Groups, "Apps below a common path."),
    (Topic::Jobs, "Work that ends, once or by a schedule."),
    (Topic::Uploads, "Directories, files and images in the cluster's store."),
    (Topic::Volumes, "Data that outlives tasks: backups, restores and moves."),
    (Topic::Routes, "The load balancer: where it serves apps, and with which certificates."),
    (Topic::Network, "The private network between containers, service addresses, and the firewall."),
    (Topic::Status, "How the cluster is doing, and why."),
    (Topic::Agents, "The machines that run tasks."),
    (Topic::Masters, "The machines that decide."),
    (Topic::Certificates, "Which machines may join the cluster, and how they prove who they are."),
    (Topic::Rights, "What people and programs may do, and what apps may use."),
];

/// What the document says of an operation.
#[derive(Clone, Copy, Debug)]
pub(super) struct OperationDescription {
    is_listed: bool,
    summary: &'static str,
    query: &'static [Field],
    body: Content,
    status: u16,
    /// Whether the status is 201 instead if the object is new.
    may_create: bool,
    content: Content,
}

/// What a request or a successful response contains.
#[derive(Clone, Copy, Debug)]
enum Content {
    Nothing,
    /// JSON with this schema.
    Json(fn(&mut SchemaGenerator) -> Schema),
    /// JSON with this schema, or nothing.
    OptionalJson(fn(&mut SchemaGenerator) -> Schema),
    /// Something else, of this type.
    Other(&'static str),
}

impl Content {
    fn json(self, generator: &mut SchemaGenerator) -> Option<Value> {
        match self {
            Self::Nothing => None,
            Self::Json(schema) | Self::OptionalJson(schema) => {
                Some(json!({"application/json": {"schema": schema(generator)}}))
            }
            Self::Other(kind) => Some(json!({kind: {}})),
        }
    }
}

impl ApiOperation {
    /// Sets the query parameters.
    pub(super) const fn query(mut self, query: &'static [Field]) -> Self {
        self.description.query = query;
        self
    }

    /// Sets the type of the body.
    pub(super) const fn takes<T: JsonSchema + ?Sized>(mut self) -> Self {
        self.description.body = Content::Json(SchemaGenerator::subschema_for::<T>);
        self
    }

    /// Sets the type of a body that may be left out.
    pub(super) const fn may_take<T: JsonSchema + ?Sized>(mut self) -> Self {
        self.description.body = Content::OptionalJson(SchemaGenerator::subschema_for::<T>);
        self
    }

    /// Says that the body is no JSON.
    pub(super) const fn takes_bytes(mut self) -> Self {
        self.description.body = Content::Other("application/octet-stream");
        self
    }

    /// Sets the type of the response.
    pub(super) const fn returns<T: JsonSchema + ?Sized>(mut self) -> Self {
        self.description.content = Content::Json(SchemaGenerator::subschema_for::<T>);
        self
    }

    /// Sets the type of a response that is no JSON.
    pub(super) const fn sends(mut self, content_type: &'static str) -> Self {
        self.description.content = Content::Other(content_type);
        self
    }

    /// Sets the status of the response, if it is not 200.
    pub(super) const fn with_status(mut self, status: u16) -> Self {
        self.description.status = status;
        self
    }

    pub(super) const fn may_create(mut self) -> Self {
        self.description.may_create = true;
        self
    }

    /// Leaves the operation out of the document.
    pub(super) const fn unlisted(mut self) -> Self {
        self.description.is_listed = false;
        self
    }
}

impl OperationDescription {
    pub const fn new(summary: &'static str) -> Self {
        let content = Content::Nothing;
        Self { is_listed: true, summary, query: &[], body: content, status: 200, may_create: false, content }
    }

    fn json(&self, path: &str, generator: &mut SchemaGenerator) -> Value {
        let path = path.split(['/', ':']).filter_map(PathParameter::named);
        let path = path.map(|PathParameter(name, _, meaning, example)| {
            let schema = json!({"type": "string"});
            json!({"name": name, "in": "path", "required": true, "description": meaning, "example": example, "schema": schema})
        });
        let mut schemas = field::json_schema(self.query);
        let query = self.query.iter().map(|Field(name, ..)| {
            let name = name.trim_end_matches("[]");
            let mut schema = schemas["properties"][name].take();
            let description = schema["description"].take();
            if let Some(keywords) = schema.as_object_mut() {
                keywords.remove("description");
            }
            json!({"name": name, "in": "query", "description": description, "schema": schema})
        });
        let mut operation = json!({
            "summary": self.summary,
            "parameters": path.chain(query).collect::<Vec<_>>(),
            "responses": {self.status.to_string(): self.response(self.status, generator), "default": {"$ref": "#/components/responses/Error"}},
        });
        if self.may_create {
            operation["responses"]["201"] = self.response(201, generator);
        }
        if let Some(content) = self.body.json(generator) {
            let is_required = !matches!(self.body, Content::OptionalJson(_));
            operation["requestBody"] = json!({"required": is_required, "content": content});
        }
        operation
    }

    fn response(&self, status: u16, generator: &mut SchemaGenerator) -> Value {
        let reason = StatusCode::from_u16(status).ok().and_then(|status| status.canonical_reason());
        let mut response = json!({"description": reason.unwrap_or_default()});
        if let Some(content) = self.content.json(generator) {
            response["content"] = content;
        }
        response
    }
}

/// Builds the OpenAPI document.
pub(crate) fn document() -> Value {
    let (mut paths, mut generator) = (Map::new(), openapi::generator());
    let error = generator.subschema_for::<api::ErrorBody>();
    for (topic, _) in TOPICS {
        for route in all_routes().filter(|route| route.topic == *topic) {
            for operation in route.operations.iter().filter(|operation| operation.description.is_listed) {
                let mut described = operation.description.json(route.path, &mut generator);
                described["tags"] = json!([topic]);
                let path = paths.entry([route.path, operation.suffix].concat()).or_insert_with(|| json!({}));
                path[operation.method.to_ascii_lowercase()] = described;
            }
        }
    }
    let tags = TOPICS.iter().map(|(topic, meaning)| json!({"name": topic, "description": meaning}));
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Gantry",
            "version": env!("CARGO_PKG_VERSION"),
            "description": DESCRIPTION,
            "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
        },
        "servers": [{"url": "/"}],
        "tags": tags.collect::<Vec<_>>(),
        "paths": paths,
        "components": {
            "schemas": openapi::schemas(generator),
            "responses": {"Error": {
                "description": "The request was refused or failed, and the message says why. With `Retry-After` nothing was \
                                changed, and the same request may be sent again.",
                "content": {"application/json": {"schema": error}},
            }},
        },
    })
}

/// `GET /v2/openapi.json`.
pub(super) fn show() -> Response {
    static DOCUMENT: LazyLock<Value> = LazyLock::new(document);
    response::ok(&*DOCUMENT)
}
