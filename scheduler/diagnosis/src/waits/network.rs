//! Words for what an app asks of the cluster network and does not get.

use spec::app::App;
use spec::app::cluster_network::SERVICE_DOMAIN;
use state::{AddressName, State};

const ENABLE: &str = "an administrator turns it on with `clusterctl network enable`";

/// Returns a warning if the app lacks an address that it asks for.
pub fn network_warning(state: &State, app: &App) -> Option<String> {
    let Some(network) = &state.network else {
        return match AddressName::of(app).next()? {
            AddressName::Service(name) => Some(format!(
                "{name}.{SERVICE_DOMAIN} does not resolve, because the cluster network is not enabled: {ENABLE}"
            )),
            // Its tasks may run in a Docker network of that name.
            AddressName::App(_) if state.tasks_of(&app.id).any(|task| task.started_at.is_some()) => None,
            AddressName::App(_) => {
                Some(format!("it joins the cluster network, which is not enabled: {ENABLE}"))
            }
        };
    };
    let name = AddressName::of(app).find(|name| network.address_for(&app.id, name).is_none())?;
    match (network.addresses.contains_key(&name), name) {
        (true, AddressName::Service(name)) => Some(format!(
            "its tasks are not behind {name}.{SERVICE_DOMAIN}, which belongs to another top-level group: choose another name"
        )),
        _ => (network.free_addresses() == 0)
            .then(|| "it lacks an address, because the cluster network has no more of them".to_owned()),
    }
}
