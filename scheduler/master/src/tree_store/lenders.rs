//! Finds the groups that probably have most blocks of a new tree, such as the other previews of a project.

use std::cmp::Reverse;

use base::ids::{GroupId, TreeKey};
use state::TreeStore;

/// Each costs the holders a system call for every block that is new.
const LENDERS_MAX: usize = 8;

/// Returns the latest tree of each group in `token_group` whose name begins with the same word as that of `key`, or that has the
/// same tree. The group of `key` comes first if it has any.
pub(super) fn related_trees<'s>(
    store: &'s TreeStore,
    key: &TreeKey,
    token_group: &GroupId,
) -> Vec<&'s TreeKey> {
    let mut candidates: Vec<_> = store.trees.iter().collect();
    candidates.retain(|(other, _)| {
        token_group.contains(other.group.as_str())
            && (other.tree == key.tree || first_word(&other.group) == first_word(&key.group))
    });
    candidates.sort_by_key(|(other, record)| {
        (other.group != key.group, other.tree != key.tree, Reverse(record.used_at))
    });
    let mut related: Vec<&TreeKey> = Vec::new();
    for (other, _) in candidates {
        if related.len() < LENDERS_MAX && related.iter().all(|known| known.group != other.group) {
            related.push(other);
        }
    }
    related
}

fn first_word(group: &GroupId) -> Option<&str> {
    group.as_str().split(['/', '-']).nth(1)
}
