//! Tests of the command line with the real program and real clusters of processes.

mod allowed_hosts;
mod backup_restore;
mod copy;
mod escapes;
mod exec;
mod failover;
mod logs;
mod pods;
mod priorities;
mod program;
mod routes;
mod run_options;
mod run_output;
mod scripted_master;
mod several_files;
mod status;
mod terminal;
mod test_cluster;
mod tls;
mod uploads;
mod verbs;
mod web_ui;
