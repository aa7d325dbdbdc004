//! An app is created from an image, visited, broken and rolled back, all in a browser.

use devtools::clients::ui_test;
use harness::{ProcessCluster, free_address};
use serde_json::json;

use crate::documentation::import_busybox;

#[test]
fn an_app_from_the_form_is_visited_broken_and_rolled_back() -> anyhow::Result<()> {
    ui_test::install()?;
    let image = import_busybox(&format!("gantry-test/site-{}:latest", std::process::id()))?;
    let mut cluster = ProcessCluster::new()?;
    let listeners =
        [format!("--ingress-http={}", free_address()?), format!("--ingress-https={}", free_address()?)];
    cluster.agent_args.extend(listeners);
    let _daemons = cluster.start("docker")?;

    let masters = [json!({"url": format!("http://{}", cluster.at.http)})];
    ui_test::run_script("containers.mjs", json!({"masters": masters, "image": image.0}))
}
