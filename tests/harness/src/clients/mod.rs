//! Clients for HTTP, the REST API, DNS and PostgreSQL.

pub mod bank;
pub mod dns_query;
pub mod http;
pub mod rest;
