//! Searches for an order of the operations that explains all responses, with the algorithm of Wing and Gong
//! and Lowe's cache of visited states.
//!
//! An operation may come next if no remaining operation returned before it was called. Four rules shorten the
//! search without losing an order:
//! * A possible next operation that never changes anything, such as a read that fits, is taken at once. A set of the value that a
//!   field already has is not taken at once: it may have to come after a set of another value.
//! * Operations that certainly had no effect are left out.
//! * Of unknown operations with the same effect, the one called first is taken.
//! * Unknown operations can take effect at any later time, so they are taken only when needed: a set before a
//!   read that saw its value, a delete before an operation that needs the app to be absent.

use std::collections::HashSet;

use super::register::{Call, CallOutcome, RegisterState, apply_call};
use super::{HistoryViolation, Operation};

/// Maximum number of visited states: a few seconds and a few hundred MiB.
const VISITED_MAX: usize = 2_000_000;

/// A partial order: the operations that it contains, and the state after them.
#[derive(Clone, PartialEq, Eq, Hash)]
struct SearchNode {
    /// One bit for each operation, set if the order contains it.
    placed: Box<[u64]>,
    state: RegisterState,
}

impl SearchNode {
    fn has(&self, operation: usize) -> bool {
        self.placed[operation / 64] & (1 << (operation % 64)) != 0
    }

    fn with(&self, operation: usize, state: RegisterState) -> Self {
        let mut next = Self { placed: self.placed.clone(), state };
        next.placed[operation / 64] |= 1 << (operation % 64);
        next
    }

    fn count(&self) -> u32 {
        self.placed.iter().map(|word| word.count_ones()).sum()
    }
}

/// The operations of one app, sorted by the time of the call.
struct OrderSearch<'a> {
    known: Vec<&'a Operation>,
    unknown: Vec<&'a Operation>,
}

/// Searches for an order of the operations on one app.
pub(super) fn check(key: &str, operations: &[&Operation]) -> Result<(), HistoryViolation> {
    let search = OrderSearch::new(operations);
    let words = (search.known.len() + search.unknown.len()).div_ceil(64);
    let mut stack = vec![SearchNode { placed: vec![0; words].into(), state: None }];
    let mut visited = HashSet::new();
    let mut longest = stack[0].clone();
    while let Some(node) = stack.pop() {
        let node = search.place_unchanging(node);
        if search.first_left(&node).is_none() {
            return Ok(());
        }
        if node.count() > longest.count() {
            longest = node.clone();
        }
        if visited.len() >= VISITED_MAX {
            return Err(HistoryViolation::Undecided { key: key.to_owned() });
        }
        // The search continues with the last node pushed: operations that are known to have taken effect come
        // before unknown ones.
        if visited.insert(node.clone()) {
            search.push_next(&node, &mut stack);
        }
    }
    Err(HistoryViolation::NotLinearizable {
        key: key.to_owned(),
        state: longest.state,
        stuck: search.candidates(&longest).into_iter().map(|index| search.operation(index).clone()).collect(),
    })
}

impl<'a> OrderSearch<'a> {
    fn new(operations: &[&'a Operation]) -> Self {
        let mut sorted: Vec<&Operation> = operations.to_vec();
        sorted.sort_by_key(|operation| (operation.invoked, operation.returned));
        let (unknown, known): (Vec<_>, Vec<_>) =
            sorted.into_iter().partition(|operation| operation.outcome == CallOutcome::Unknown);
        Self {
            known: known.into_iter().filter(|operation| operation.outcome != CallOutcome::Failed).collect(),
            unknown,
        }
    }

    fn operation(&self, index: usize) -> &'a Operation {
        self.known.get(index).copied().unwrap_or_else(|| self.unknown[index - self.known.len()])
    }

    /// Returns the first known operation that the order does not contain yet.
    fn first_left(&self, node: &SearchNode) -> Option<usize> {
        (0..self.known.len()).find(|index| !node.has(*index))
    }

    /// Returns the latest time at which the next operation can have been called.
    fn next_call_deadline(&self, node: &SearchNode) -> u64 {
        let mut deadline = u64::MAX;
        for index in self.first_left(node).unwrap_or(self.known.len())..self.known.len() {
            if self.known[index].invoked > deadline {
                break;
            }
            if !node.has(index) {
                deadline = deadline.min(self.known[index].deadline());
            }
        }
        deadline
    }

    /// Returns the known operations that may come next.
    fn candidates(&self, node: &SearchNode) -> Vec<usize> {
        let deadline = self.next_call_deadline(node);
        let from = self.first_left(node).unwrap_or(self.known.len());
        let near = (from..self.known.len()).take_while(move |index| self.known[*index].invoked <= deadline);
        near.filter(|index| !node.has(*index)).collect()
    }

    /// Returns the unknown operations that may come next; of those with the same effect, only the first.
    fn unknown_candidates(&self, node: &SearchNode) -> Vec<usize> {
        let deadline = self.next_call_deadline(node);
        let mut calls = HashSet::new();
        let open = self.unknown.iter().enumerate().take_while(|(_, operation)| operation.invoked <= deadline);
        let left = open.map(|(index, _)| self.known.len() + index).filter(|index| !node.has(*index));
        left.filter(|index| calls.insert(self.operation(*index).call)).collect()
    }

    /// Returns whether one of the next operations requires the effect of this unknown call.
    fn is_needed(&self, call: Call, next: &[usize]) -> bool {
        let mut next = next.iter().map(|index| self.operation(*index));
        match call {
            Call::Create(_) => true,
            Call::Read => false,
            Call::Set(field, value) => {
                let field = field as usize;
                next.any(
                    |other| matches!(other.outcome, CallOutcome::Found(fields) if fields[field] == value),
                )
            }
            Call::Delete => next.any(|other| apply_call(None, other.call, other.outcome).is_some()),
        }
    }

    fn state_after(&self, node: &SearchNode, index: usize) -> Option<RegisterState> {
        let operation = self.operation(index);
        apply_call(node.state, operation.call, operation.outcome)
    }

    /// Adds all possible next operations that never change anything: reads, and writes that were refused.
    fn place_unchanging(&self, mut node: SearchNode) -> SearchNode {
        let is_placed = |node: &SearchNode, index: usize| {
            self.operation(index).outcome != CallOutcome::Done && self.state_after(node, index).is_some()
        };
        while let Some(index) = self.candidates(&node).into_iter().find(|index| is_placed(&node, *index)) {
            node = node.with(index, node.state);
        }
        node
    }

    fn push_next(&self, node: &SearchNode, stack: &mut Vec<SearchNode>) {
        let known = self.candidates(node);
        let unknown = self.unknown_candidates(node);
        let next = [&known[..], &unknown[..]].concat();
        let needed = unknown.into_iter().filter(|index| self.is_needed(self.operation(*index).call, &next));
        for index in needed.rev().chain(known.iter().rev().copied()) {
            // An unknown operation without an effect here is not needed; a known one has to be placed.
            if let Some(state) = self.state_after(node, index)
                && (state != node.state || self.operation(index).outcome == CallOutcome::Done)
            {
                stack.push(node.with(index, state));
            }
        }
    }
}
