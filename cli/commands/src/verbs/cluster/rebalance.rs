//! `clusterctl rebalance`: restarts, one at a time, the apps that the leader could spread better.

use std::process::ExitCode;
use std::time::Duration;

use api::RebalanceStep;
use client::{MasterClient, Method, app_path};

use crate::args::{Output, WaitArgs};
use crate::changing::wait::{AcceptedChange, wait_for_deployment};
use crate::lookups::ids::url_segment;
use crate::output::table::print_done;
use crate::output::terminal;

/// Stops at the first restart that fails.
pub async fn run(master: &MasterClient, output: Output, timeout: Duration) -> anyhow::Result<ExitCode> {
    let mut last = String::new();
    loop {
        let RebalanceStep { restart, skipped } =
            master.get(&format!("/v1/rebalance?after={}", url_segment(&last))).await?;
        for (app, reason) in skipped {
            terminal::print_error(&format!(
                "{app} stays: {reason}. `clusterctl restart {app}` moves it anyway"
            ));
        }
        let Some(app) = restart else {
            let done = if last.is_empty() { "no task was moved" } else { "the tasks are rebalanced" };
            return print_done(output, done).map(|()| ExitCode::SUCCESS);
        };
        let answer =
            master.call(Method::POST, &format!("{}/restart?keepImage=true", app_path(&app)), None).await?;
        let wait = WaitArgs { force: false, detach: false, timeout };
        let code =
            wait_for_deployment(master, output, AcceptedChange::update(&answer, [app.as_str()]), &wait, 0)
                .await?;
        if code != ExitCode::SUCCESS {
            return Ok(code);
        }
        last = app;
    }
}
