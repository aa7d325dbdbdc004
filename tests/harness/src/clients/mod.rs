//! Clients for HTTP, the REST API and DNS.

pub mod dns_query;
pub mod rest;
