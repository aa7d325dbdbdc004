//! Tests of documents and of the agent protocol, through the public interface.

mod agent_protocol;
mod app_documentation;
mod app_properties;
mod app_rules;
mod app_update;
mod conformance;
mod files;
mod groups;
mod jobs;
mod pods;
mod priorities;
mod roles;
mod routes;
mod service_fields;
