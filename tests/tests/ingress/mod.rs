//! Tests of the load balancer on real processes: requests while apps change and parts of the cluster fail, and ACME.

mod acme;
mod autoscaling;
mod load;
mod masters;
mod one_machine;
mod pebble;
mod shop;
mod three_machines;
