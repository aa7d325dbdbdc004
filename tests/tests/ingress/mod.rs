//! Tests of the load balancer on real processes: requests while apps change and parts of the cluster fail, and ACME.

mod acme;
mod autoscaling;
mod behind;
mod browsing;
mod caddy;
pub mod front_proxy;
mod in_a_browser;
mod load;
mod masters;
mod one_machine;
mod packet_loss;
mod pebble;
mod requests;
mod rules;
mod shop;
mod three_machines;
mod traefik;
mod visitors;
mod wildcard;
