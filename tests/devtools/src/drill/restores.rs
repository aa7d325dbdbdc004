//! Restores the newest backup of each place that has rows into a scratch directory on the laptop, and compares it with the live data.

use std::collections::BTreeSet;

use base::time::Timestamp;

use super::operator::gist;
use super::rules::{self, Finding, Rule};
use super::witnesses::Witnesses;

/// The volumes of the ledger, and where its container has them.
const LEDGER: [(&str, &str); 2] = [("host.srv--ledger", "/ledger"), ("dir.uploads", "/uploads")];

/// The rows that the shop has, by the name that the script `restored` takes.
pub(super) struct LiveRows(Vec<(&'static str, BTreeSet<Timestamp>)>);

fn rows(printed: &str) -> BTreeSet<Timestamp> {
    printed.lines().filter_map(|line| line.parse().ok()).collect()
}

impl LiveRows {
    /// Reads the rows from the running shop.
    pub fn read(witnesses: &Witnesses<'_>) -> anyhow::Result<Self> {
        let mut places = vec![("orders", witnesses.stored_orders()?)];
        for (volume, path) in LEDGER {
            let printed =
                witnesses.laptop.ask(&format!("clusterctl compose exec -T ledger cat {path}/rows"))?;
            places.push((volume, rows(&printed)));
        }
        Ok(Self(places))
    }

    /// Checks that a backup which began after these rows were read has all of them.
    pub fn check_backup(&self, witnesses: &Witnesses<'_>) {
        for (name, before) in &self.0 {
            witnesses.report(match witnesses.laptop.act(&format!("restored {name} >~/restored-rows")) {
                Ok(_) => {
                    let restored = witnesses.laptop.ask("cat ~/restored-rows").unwrap_or_default();
                    rules::incomplete_backup(name, before, &rows(&restored))
                }
                Err(error) => Some(Finding(
                    Rule::Backups,
                    format!("the backup of {name} is not restored: {}", gist(&error)),
                )),
            });
        }
    }
}
