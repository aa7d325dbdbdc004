//! What the leader derives from the state: plans of what is due, and the tables of agents. None of it is replicated.

mod backup_dates;
mod backup_plan;
pub(crate) mod certificate_plan;
mod cluster_routes;
mod firewall_table;
pub(crate) mod network_table;
mod rehearsal;
pub(crate) mod routing_table;
pub(crate) mod store_plan;
mod table_changes;

pub use backup_dates::correct_dates;
pub use backup_plan::keep_own_backups;
pub use certificate_plan::*;
pub use cluster_routes::API_ROUTE;
pub use routing_table::{RouteBackend, RouteStatus, RoutingScope};
pub use store_plan::{TreeHealth, WantedCopies};
pub use table_changes::{TableChanges, changed_keys};
