//! Tests of failure modes on real processes and containers: full disks, agents that are killed or silent, killed tasks,
//! taken ports, clocks that are set back, and Docker Engines that stop.

mod agent_killed;
mod agents_away;
mod clock;
mod cloned_agents;
mod damaged_logs;
mod damaged_masters;
mod disk;
mod docker_engine;
mod docker_relay;
mod health;
mod images;
mod leader_search;
mod name_lookup;
mod observation;
mod output;
mod ports;
mod reasons;
mod resolver;
mod resource_usage;
mod task_exits;
mod texts;
