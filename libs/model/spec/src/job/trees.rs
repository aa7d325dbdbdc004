//! What a job takes from the cluster's store: `files`, and images that were pushed.

use std::collections::BTreeMap;

use base::ids::TreeId;

use super::model::Job;
use crate::app::{PodContainer, TaskFiles};

impl Job {
    /// Returns the trees that tasks need, in any role and any container.
    pub fn trees(&self) -> impl Iterator<Item = TreeId> {
        let of_roles = self.roles.iter().filter_map(|role| role.files.as_ref()).flatten();
        let of_containers = self.containers().flat_map(|container| &container.files);
        let files = self.run.files.iter().chain(of_roles).chain(of_containers);
        files.map(|files: &TaskFiles| files.tree).chain(self.run.pushed_images.values().copied())
    }

    /// Returns the names of the images of all roles and containers.
    pub fn images(&self) -> impl Iterator<Item = &str> {
        let of_roles = self.roles.iter().map(|role| (&role.docker, &role.ucr));
        let own =
            [(&self.run.docker, &self.run.ucr)].into_iter().chain(of_roles).flat_map(|(docker, ucr)| {
                docker.iter().map(|it| it.image.as_str()).chain(ucr.iter().map(|it| it.image.id.as_str()))
            });
        own.chain(self.containers().filter_map(|it| Some(it.image.as_ref()?.id.as_str())))
    }

    /// Returns the job of a run that starts now; `None` if it uses no pushed image. `find` returns the tree that a name stands
    /// for.
    pub fn with_pushed_images(&self, find: impl Fn(&str) -> Option<TreeId>) -> Option<Self> {
        let found = self.images().filter_map(|name| find(name).map(|tree| (name.to_owned(), tree)));
        let found: BTreeMap<String, TreeId> = found.collect();
        (!found.is_empty()).then(|| {
            let mut job = self.clone();
            job.run.pushed_images = found;
            job
        })
    }

    /// Returns the sidecars and init containers of `run` and of all roles.
    fn containers(&self) -> impl Iterator<Item = &PodContainer> {
        let of_roles = self.roles.iter().flat_map(|role| role.init_containers.iter().chain(&role.sidecars));
        self.run.init_containers.iter().chain(&self.run.sidecars).chain(of_roles.flatten())
    }
}
