//! The indexes of a job array as a grid of coloured cells.

use maud::{Markup, html};
use state::{ArrayProgress, RunInfo};

use crate::route::task_url;

/// Maximum number of cells. In a larger array each stands for several indexes.
const CELLS_MAX: u32 = 1_000;

/// The state of an index. A cell with several shows the last of theirs in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
enum CellState {
    Succeeded,
    Pending,
    Running,
    Failed,
}

impl CellState {
    fn name(self) -> &'static str {
        self.into()
    }
}

/// Returns the states of the cells, each of which has `width` indexes.
fn cells(array: &ArrayProgress, width: u32) -> Vec<CellState> {
    let count = array.indexes.count();
    let has_started = |cell: u32| ((cell + 1) * width).min(count) <= array.next;
    let initial = |cell| if has_started(cell) { CellState::Succeeded } else { CellState::Pending };
    let mut cells: Vec<CellState> = (0..count.div_ceil(width)).map(initial).collect();
    let mut mark = |position: u32, state: CellState| {
        if let Some(cell) = cells.get_mut((position / width) as usize) {
            *cell = state.max(*cell);
        }
    };
    let delayed = array.delayed.keys().map(|(_, position)| *position);
    array.queued.iter().chain(delayed).for_each(|position| mark(position, CellState::Pending));
    let running = array.running.keys().flat_map(|first| *first..array.followers_of(*first).end);
    running.for_each(|position| mark(position, CellState::Running));
    array.failed.iter().for_each(|position| mark(position, CellState::Failed));
    cells
}

/// Returns the counts of an array and, `with_cells`, its grid; nothing for another run. A cell of one index leads to its task, if
/// that is known.
pub(super) fn array_grid(info: &RunInfo, with_cells: bool) -> Markup {
    let Some(array) = info.array.as_deref() else { return html! {} };
    let (count, indexes) = (array.indexes.count(), &array.indexes);
    let width = count.div_ceil(CELLS_MAX).max(1);
    let link = |position: u32| match array.running.get(&position) {
        Some(attempts) => Some(task_url(&info.task_id(position, attempts.tasks), None)),
        None => {
            let attempt = info
                .attempts
                .iter()
                .rev()
                .find(|attempt| (attempt.rank..=attempt.rank + attempt.passed).contains(&position))?;
            Some(task_url(&info.task_of(attempt), Some(&attempt.agent)))
        }
    };
    let title = |cell: u32, state: CellState| match width {
        1 => format!("Index {}: {}", indexes.at(cell), state.name()),
        _ => format!(
            "Indexes {} to {}: {}",
            indexes.at(cell * width),
            indexes.at((cell + 1) * width - 1),
            state.name()
        ),
    };
    html! {
        p {
            (array.succeeded()) " of " (count) " indexes succeeded, " (array.failed.count()) " failed, "
            (array.running.len()) " running, " (array.pending()) " pending"
        }
        @if with_cells {
            div.indexes {
                @for (cell, state) in (0..).zip(cells(array, width)) {
                    a class=(state.name()) title=(title(cell, state)) tabindex="-1"
                        href=[(width == 1).then(|| link(cell)).flatten()] {}
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use spec::job::JobArray;

    use super::CellState::{Pending, Running, Succeeded};
    use super::*;

    #[test]
    fn a_cell_has_succeeded_only_when_all_its_indexes_have() {
        let array = JobArray { indexes: "0-6".parse().ok(), ..JobArray::default() };
        let mut array = ArrayProgress { next: 5, ..ArrayProgress::of(&array) };
        array.running.insert(3, Default::default());
        assert_eq!(cells(&array, 2), [Succeeded, Running, Pending, Pending]);
    }
}
