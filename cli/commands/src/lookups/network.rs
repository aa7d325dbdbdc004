//! Waits until the machines have set up the cluster network.

use std::time::Duration;

use api::NetworkStatus;
use client::MasterClient;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::output::listing::parse;

pub const PATH: &str = "/v1/network";

/// How long `enable` waits for the machines, and how often it asks.
const SETUP_MAX: Duration = Duration::from_secs(15);

const SETUP_STEP: Duration = Duration::from_millis(200);

/// Returns the status once every machine is ready or has a problem.
pub(crate) async fn after_setup(master: &MasterClient) -> anyhow::Result<Value> {
    let deadline = Instant::now() + SETUP_MAX;
    loop {
        let answer = master.get(PATH).await?;
        let machines = parse::<NetworkStatus>(&answer)?.machines;
        if machines.iter().all(|it| it.ready || it.problem.is_some()) || Instant::now() >= deadline {
            return Ok(answer);
        }
        sleep(SETUP_STEP).await;
    }
}
