//! Checks of an app that answers only for its own host.

use serde_json::json;

use crate::test_cluster::CliCluster;

const SERVER: &str = r#"
import http.server, os
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200 if self.headers["Host"] == "www.shop.test" else 400)
        self.end_headers()
http.server.socketserver.TCPServer(("", int(os.environ["PORT"])), Handler).serve_forever()
"#;

#[test]
fn health_and_readiness_checks_pass_with_the_host_of_a_route_or_a_label() {
    harness::packages::ensure_programs(&[("python3", "python3")]).unwrap();
    let cluster = CliCluster::new();
    let apps = [
        ("routes", json!([{"host": "*.shop.test"}])),
        ("labels", json!({"HAPROXY_GROUP": "external", "HAPROXY_0_VHOST": "www.shop.test"})),
    ];
    let apps = apps.map(|(field, value)| {
        json!({
            "id": format!("/shop/{field}"), "cmd": format!("exec python3 -c '{SERVER}'"), "cpus": 0.5, "mem": 64, field: value,
            "portDefinitions": [{"port": 0, "name": "http"}], "healthChecks": [{"path": "/", "intervalSeconds": 1}],
            "readinessChecks": [{"portName": "http", "intervalSeconds": 3, "timeoutSeconds": 2}],
        })
    });
    cluster.run(&["deploy", "--timeout=2m", "-"], &json!(apps).to_string()).expect_exit(0, &[], &[]);
}
