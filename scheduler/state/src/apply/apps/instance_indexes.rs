//! The numbers of the instances of an app (`indexed`). A task keeps its index until it is removed, and
//! `State::allowed_placements` lets no task start for which there is none left.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::ids::AppId;
use mutants::Mutant;
use spec::job::InstanceIdentity;

use crate::apply::ApplyContext;
use crate::model::{State, Task};

/// The indexes that the placements of one command can still give away, by app. Finding them reads all tasks of the app.
#[derive(Default)]
pub(in crate::apply) struct FreeIndexes(BTreeMap<AppId, FreeIndexesOfApp>);

struct FreeIndexesOfApp {
    taken: BTreeSet<u32>,
    /// All lower ones are taken.
    next: u32,
}

impl FreeIndexesOfApp {
    fn of(state: &State, app: &AppId) -> Self {
        let of_tasks = state.tasks_of(app).filter_map(|task| Some(task.identity.as_ref()?.index));
        let of_volumes = state.volume_claims(app).filter(|claim| !claim.is_released).map(|claim| claim.index);
        Self { taken: of_tasks.chain(of_volumes).collect(), next: 0 }
    }

    fn take_lowest(&mut self) -> u32 {
        while self.taken.contains(&self.next) && !mutants::is_enabled(Mutant::SharedIndex) {
            self.next += 1;
        }
        self.next += 1;
        self.next - 1
    }
}

impl ApplyContext<'_> {
    /// Returns which instance of its app a new task is, if these have numbers: the one whose volumes it has, or else the
    /// lowest that has no task.
    pub(in crate::apply) fn app_identity(
        &self,
        task: &Task,
        free: &mut FreeIndexes,
    ) -> Option<Arc<InstanceIdentity>> {
        let app = &task.app;
        if !app.indexed {
            return None;
        }
        let index = match self.state.claim_of(task) {
            Some(claim) => claim.index,
            None => {
                let indexes = free.0.entry(app.id.clone());
                indexes.or_insert_with(|| FreeIndexesOfApp::of(self.state, &app.id)).take_lowest()
            }
        };
        InstanceIdentity::of_app(app, index, task.id.incarnation).map(Arc::new)
    }
}
