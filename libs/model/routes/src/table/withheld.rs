//! Reads the tables of 0.7, which sends and saves the backends of some routes under the key `withheld`.

use serde::{Deserialize, Deserializer};

use super::{HttpRoute, PortRoute};

pub(super) fn routes<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<HttpRoute>, D::Error> {
    let mut routes = Vec::<HttpRoute>::deserialize(deserializer)?;
    routes.iter_mut().for_each(|route| route.backends.append(&mut route.withheld));
    Ok(routes)
}

pub(super) fn ports<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<PortRoute>, D::Error> {
    let mut ports = Vec::<PortRoute>::deserialize(deserializer)?;
    ports.iter_mut().for_each(|port| port.backends.append(&mut port.withheld));
    Ok(ports)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::RoutingTable;

    #[test]
    fn withheld_backends_are_served_and_written_like_others() {
        let backends = json!([{"address": "192.0.2.1:80", "weight": 1}]);
        let saved = json!({"routes": [{"withheld": backends}], "ports": [{"withheld": backends}]});
        let table: RoutingTable = serde_json::from_value(saved).unwrap();
        assert_eq!((table.routes[0].backends.len(), table.ports[0].backends.len()), (1, 1));
        assert!(!json!(table).to_string().contains("withheld"));
    }
}
