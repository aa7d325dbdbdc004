//! Marathon's `/v2/info` (marathon.md section 1.8). It has every key of Marathon's three config objects, with
//! `null` for settings that Gantry does not have.

use api::{ServerConfig, ServerInfo};
use base::ids::framework_id;
use master::context::Leadership;
use master::context::options::MasterOptions;
use serde_json::{Value, json};
use state::SERVICE_PORTS;
use uuid::Uuid;

use crate::leader::leader_proxy::{CONNECT_TIMEOUT, READ_TIMEOUT};

/// The release of Marathon that this API is compatible with. Clients choose their behaviour by it.
pub(crate) const MARATHON_VERSION: &str = "1.11.0";

/// Builds the whole document.
pub(crate) fn info_json(options: &MasterOptions, cluster_id: Uuid, leadership: &Leadership) -> ServerInfo {
    ServerInfo {
        name: "marathon".to_owned(),
        version: MARATHON_VERSION.to_owned(),
        buildref: concat!("gantry-", env!("CARGO_PKG_VERSION")).to_owned(),
        elected: leadership.leading,
        leader: leadership.leader_http.clone(),
        framework_id: framework_id(cluster_id),
        marathon_config: marathon_config(options),
        zookeeper_config: zookeeper_config(),
        http_config: config(json!({"http_port": options.http.port(), "https_port": null})),
    }
}

fn config(settings: Value) -> ServerConfig {
    serde_json::from_value(settings).unwrap_or_default()
}

/// Returns the options of a master under the names that they have in Marathon.
pub(crate) fn marathon_config(options: &MasterOptions) -> ServerConfig {
    let features = &options.features;
    let hostname = options.advertised_http.rsplit_once(':').map_or("", |(host, _)| host);
    config(json!({
        "access_control_allow_origin": null,
        "checkpoint": true,
        "decline_offer_duration": null,
        "default_network_name": features.default_network_name,
        "env_vars_prefix": null,
        "executor": "//cmd",
        "failover_timeout": null,
        "features": features.enabled,
        "framework_name": "marathon",
        "ha": true,
        "hostname": hostname,
        "launch_token": null,
        "launch_token_refresh_interval": null,
        "leader_proxy_connection_timeout_ms": CONNECT_TIMEOUT.as_millis() as u64,
        "leader_proxy_read_timeout_ms": READ_TIMEOUT.as_millis() as u64,
        "local_port_max": SERVICE_PORTS.1,
        "local_port_min": SERVICE_PORTS.0,
        "master": null,
        "max_instances_per_offer": null,
        "mesos_bridge_name": features.bridge_name,
        "mesos_heartbeat_failure_threshold": null,
        "mesos_heartbeat_interval": null,
        "mesos_leader_ui_url": null,
        "mesos_role": features.default_role,
        "mesos_user": null,
        "new_group_enforce_role": "off",
        "min_revive_offers_interval": null,
        "offer_matching_timeout": null,
        "on_elected_prepare_timeout": null,
        "reconciliation_initial_delay": null,
        "reconciliation_interval": null,
        "scale_apps_initial_delay": null,
        "scale_apps_interval": null,
        "store_cache": null,
        "task_launch_confirm_timeout": options.control.launch_timeout_millis,
        "task_launch_timeout": options.control.launch_timeout_millis,
        "task_lost_expunge_initial_delay": null,
        "task_lost_expunge_interval": null,
        "task_reservation_timeout": null,
        "webui_url": null,
        "maintenance_mode": null,
    }))
}

fn zookeeper_config() -> ServerConfig {
    config(json!({
        "zk": null,
        "zk_compression": null,
        "zk_compression_threshold": null,
        "zk_connection_timeout": null,
        "zk_max_node_size": null,
        "zk_max_versions": state::limits::VERSIONS_MAX,
        "zk_session_timeout": null,
        "zk_timeout": null,
    }))
}
