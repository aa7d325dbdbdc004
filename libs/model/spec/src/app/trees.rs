//! What a definition takes from the cluster's store: `files`, the first content of volumes, and images that were pushed.

use std::collections::BTreeMap;

use base::ids::TreeId;

use super::model::App;

impl App {
    /// Returns the trees that tasks need, in any of their containers.
    pub fn trees(&self) -> impl Iterator<Item = TreeId> {
        let of_containers = self.pod.iter().flat_map(|pod| pod.all_containers()).flat_map(|it| &it.files);
        let files = self.files.iter().chain(of_containers).map(|files| files.tree);
        files
            .chain(self.shared_volumes.iter().filter_map(|volume| volume.tree))
            .chain(self.pushed_images.values().copied())
    }

    /// Returns the names of the images of all containers.
    pub fn images(&self) -> impl Iterator<Item = &str> {
        let containers = self.pod.iter().flat_map(|pod| pod.all_containers());
        self.image().into_iter().chain(containers.filter_map(|it| Some(it.image.as_ref()?.id.as_str())))
    }

    /// Returns the tree of the app's own image, if that was pushed.
    pub fn pushed_image(&self) -> Option<TreeId> {
        self.pushed_images.get(self.image()?).copied()
    }

    /// Returns what `pushedImages` would be now. `find` returns the tree that a name stands for.
    pub fn find_pushed_images(&self, find: impl Fn(&str) -> Option<TreeId>) -> BTreeMap<String, TreeId> {
        self.images().filter_map(|name| find(name).map(|tree| (name.to_owned(), tree))).collect()
    }

    /// Whether the tasks of `current` are replaced if this definition takes its place.
    pub(super) fn replaces_tasks_of(&self, current: &Self) -> bool {
        let Self { version, version_info, instances, .. } = *current;
        let mut same = Self { version, version_info, instances, ..self.clone() };
        same.copy_extensions(current);
        same != *current
    }
}
