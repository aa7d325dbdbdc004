//! `clusterctl firewall`: shows what outsiders reach, and lists exceptions.

use api::FirewallChange;
use client::{MasterClient, Method};
use serde_json::{Value, json};
use spec::wire::firewall::Opening;

use crate::args::{FirewallVerb, Output};
use crate::output::firewall::status_lines;
use crate::output::listing::Listing;

const PATH: &str = "/v1/firewall";

/// Runs a verb below `firewall`.
pub async fn run(master: &MasterClient, output: Output, verb: FirewallVerb) -> anyhow::Result<()> {
    match verb {
        FirewallVerb::Show => {}
        FirewallVerb::Allow { entries } => change(master, "allow", &entries).await?,
        FirewallVerb::Remove { entries } => change(master, "remove", &entries).await?,
    }
    let status: Value = master.get(PATH).await?;
    Listing::of(output, status, status_lines)?.print()
}

async fn change(master: &MasterClient, action: &str, entries: &[String]) -> anyhow::Result<()> {
    // A typo in the last entry changes nothing either.
    let entries: Result<Vec<Opening>, String> = entries.iter().map(|entry| entry.parse()).collect();
    for entry in entries.map_err(anyhow::Error::msg)? {
        let change = json!(FirewallChange { entry: entry.to_string() });
        let _: Value = master.call(Method::POST, &format!("{PATH}/{action}"), Some(&change)).await?;
    }
    Ok(())
}
