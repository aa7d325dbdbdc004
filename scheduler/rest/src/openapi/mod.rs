//! `GET /v2/openapi.json`: describes the API for people and programs. `operations` has a line for each method of each route,
//! `schemas` the objects in requests and responses; tests compare both with what masters answer.

mod changes;
mod operations;
mod schemas;

use std::sync::LazyLock;

use axum::http::StatusCode;
use axum::response::Response;
use serde_json::{Map, Value, json};
use spec::field::{self, Field};

use crate::responses::response;

/// One method of a route.
#[derive(Clone, Copy, Debug)]
pub(super) struct ApiOperation {
    pub method: &'static str,
    /// The path; `{names}` stand for segments.
    pub path: &'static str,
    summary: &'static str,
    query: &'static [Field],
    /// The schema of the body; `Bytes` stands for a body that is not JSON.
    body: Option<&'static str>,
    status: u16,
    /// Whether the status is 201 instead if the object is new.
    may_create: bool,
    content: Content,
}

/// What a successful response contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Content {
    Nothing,
    /// JSON with this schema; `Name[]` is a list, and `Time` stands for a time.
    Json(&'static str),
    /// Something else, of this type.
    Other(&'static str),
}

impl ApiOperation {
    const fn new(method: &'static str, path: &'static str, summary: &'static str) -> Self {
        Self {
            method,
            path,
            summary,
            query: &[],
            body: None,
            status: 200,
            may_create: false,
            content: Content::Nothing,
        }
    }

    /// Sets the query parameters.
    const fn query(self, query: &'static [Field]) -> Self {
        Self { query, ..self }
    }

    /// Sets the schema of the body.
    const fn takes(self, schema: &'static str) -> Self {
        Self { body: Some(schema), ..self }
    }

    /// Sets the schema of the response.
    const fn returns(self, schema: &'static str) -> Self {
        Self { content: Content::Json(schema), ..self }
    }

    /// Sets the type of a response that is no JSON.
    const fn sends(self, content_type: &'static str) -> Self {
        Self { content: Content::Other(content_type), ..self }
    }

    /// Sets the status of the response, if it is not 200.
    const fn with_status(self, status: u16) -> Self {
        Self { status, ..self }
    }

    const fn may_create(self) -> Self {
        Self { may_create: true, ..self }
    }

    fn json(&self) -> Value {
        let path = self.path.split('/').filter_map(|segment| segment.strip_prefix('{')?.strip_suffix('}'));
        let path = path.map(|name| {
            let (meaning, example) = operations::path_parameter(name);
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
            "responses": {self.status.to_string(): self.response(self.status), "default": {"$ref": "#/components/responses/Error"}},
        });
        if self.may_create {
            operation["responses"]["201"] = self.response(201);
        }
        if let Some(schema) = self.body {
            let content = match schema {
                "Bytes" => json!({"application/octet-stream": {}}),
                _ => json!({"application/json": {"schema": schema_named(schema)}}),
            };
            operation["requestBody"] = json!({"required": true, "content": content});
        }
        operation
    }

    fn response(&self, status: u16) -> Value {
        let reason = StatusCode::from_u16(status).ok().and_then(|status| status.canonical_reason());
        let mut response = json!({"description": reason.unwrap_or_default()});
        match self.content {
            Content::Nothing => {}
            Content::Json(schema) => {
                response["content"] = json!({"application/json": {"schema": schema_named(schema)}});
            }
            Content::Other(kind) => response["content"] = json!({kind: {}}),
        }
        response
    }
}

/// Returns a reference to a schema; `Name[]` is a list, and `Time` stands for a time.
fn schema_named(name: &str) -> Value {
    match name.strip_suffix("[]") {
        Some(name) => json!({"type": "array", "items": schema_named(name)}),
        None if name == "Time" => json!({"type": "string", "format": "date-time"}),
        None => field::reference(name),
    }
}

/// Returns all operations with the names of their groups.
pub(super) fn all_operations() -> impl Iterator<Item = (&'static str, &'static ApiOperation)> {
    operations::GROUPS.iter().flat_map(|(name, _, all)| all.iter().map(move |operation| (*name, operation)))
}

/// Builds the OpenAPI document.
pub(super) fn document() -> Value {
    let mut paths = Map::new();
    for (group, operation) in all_operations() {
        let path = paths.entry(operation.path).or_insert_with(|| json!({}));
        let method = operation.method.to_ascii_lowercase();
        path[&method] = operation.json();
        path[&method]["tags"] = json!([group]);
    }
    let mut schemas = schemas::all();
    changes::add_to(&mut schemas);
    let tags =
        operations::GROUPS.iter().map(|(name, meaning, _)| json!({"name": name, "description": meaning}));
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Gantry",
            "version": env!("CARGO_PKG_VERSION"),
            "description": operations::DESCRIPTION,
            "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
        },
        "servers": [{"url": "/"}],
        "tags": tags.collect::<Vec<_>>(),
        "paths": paths,
        "components": {
            "schemas": schemas,
            "responses": {"Error": {
                "description": "The request was refused or failed, and the message says why. With `Retry-After` nothing was \
                                changed, and the same request may be sent again.",
                "content": {"application/json": {"schema": field::reference("Error")}},
            }},
        },
    })
}

/// `GET /v2/openapi.json`.
pub(super) fn show() -> Response {
    static DOCUMENT: LazyLock<Value> = LazyLock::new(document);
    response::ok(&*DOCUMENT)
}
