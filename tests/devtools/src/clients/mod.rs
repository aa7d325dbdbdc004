//! Other people's programs against a cluster: clients of Marathon, resolvers and a browser.

pub mod dns_clients;
pub mod marathon_clients;
pub mod ui_test;
