//! Tests of DNS on real processes: names that follow their tasks, outages, and what Mesos-DNS answers.

mod mesos_dns;
mod names;
mod outages;
