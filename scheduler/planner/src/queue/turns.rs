//! The order in which submitters last got a place. A new leader begins without it, which costs each of them one turn at most.

use std::collections::BTreeMap;

use imbl::OrdMap;
use spec::primitives::resources::Resources;
use state::Account;
use state::limits::USAGE_ACCOUNTS_MAX;

use super::line::{LineClass, Served};

/// The number of each submitter's last turn.
#[derive(Clone, Debug, Default)]
pub(super) struct LastTurns {
    count: u64,
    by_account: OrdMap<Account, u64>,
}

impl LastTurns {
    /// Returns what the submitter of a class has got, given what a pass has `added`.
    pub(super) fn served(&self, class: &LineClass, added: &BTreeMap<Account, Resources>) -> Served {
        class.account().map_or_else(Served::default, |account| Served {
            added: added.get(&account).copied().unwrap_or_default(),
            last_turn: self.by_account.get(&account).copied().unwrap_or_default(),
        })
    }

    /// Records a turn, and counts what it has `placed` among what its pass has `added`.
    pub(super) fn record(
        &mut self,
        class: &LineClass,
        placed: &Resources,
        added: &mut BTreeMap<Account, Resources>,
    ) {
        let Some(account) = class.account() else { return };
        if self.by_account.len() >= USAGE_ACCOUNTS_MAX {
            self.by_account.clear();
        }
        self.count += 1;
        self.by_account.insert(account.clone(), self.count);
        let sum = added.entry(account).or_default();
        *sum = sum.plus(placed);
    }
}
