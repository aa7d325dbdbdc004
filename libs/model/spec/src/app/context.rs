//! What the rules for a document depend on besides the document: the options of the masters, and the apps and
//! groups that exist.

use base::ids::TreeId;

use super::model::App;
use crate::validation::features::Features;

/// The cluster that a document is sent to. [`Features`] alone stand for a cluster without apps.
pub trait DocumentContext {
    /// Returns the start-up options that affect documents.
    fn features(&self) -> &Features;

    /// Returns the app with this id (canonical), if it exists.
    fn app(&self, _id: &str) -> Option<&App> {
        None
    }

    /// Returns whether apps in a top-level group (`/shop`) must have its name as their role; `None` if the group
    /// does not exist.
    fn enforces_role(&self, _group: &str) -> Option<bool> {
        None
    }

    /// Whether an app that exists keeps its number of instances if its new definition names none. In Marathon it gets 1.
    fn keeps_instances(&self) -> bool {
        false
    }

    /// Whether an app that exists keeps the fields that Marathon doesn't have, if its new definition doesn't name them.
    fn keeps_extensions(&self) -> bool {
        false
    }

    /// Returns the pushed image that a name stands for in the app with this id, if there is one.
    fn pushed_image(&self, _id: &str, _name: &str) -> Option<TreeId> {
        None
    }

    /// Whether the document of a pod may be where that of an app is expected. In Marathon it may not.
    fn takes_pods(&self) -> bool {
        false
    }
}

impl DocumentContext for Features {
    fn features(&self) -> &Features {
        self
    }
}

/// The roles that an app may have at its place (marathon.md section 2c.4).
#[derive(Debug)]
pub(super) struct AppRoles {
    /// The role of an app whose document has none.
    pub(super) default: String,
    /// All roles that are allowed.
    pub(super) allowed: Vec<String>,
}

impl AppRoles {
    /// Directly under the root only the default role is allowed. Below a top-level group that group's name is too, or
    /// nothing else if the group enforces it. An app may keep the role that it has.
    pub(super) fn of(id: &str, context: &dyn DocumentContext, current: Option<&App>) -> Self {
        let group = id.strip_prefix('/').and_then(|path| path.split_once('/')).map(|(group, _)| group);
        let is_enforced = group.is_some_and(|group| context.enforces_role(&id[..=group.len()]) == Some(true));
        let default = Some(&*context.features().default_role).filter(|_| !is_enforced);
        let mut allowed: Vec<String> = Vec::new();
        for role in default.into_iter().chain(group).chain(current.map(|app| &*app.role)) {
            if !allowed.iter().any(|known| known == role) {
                allowed.push(role.to_owned());
            }
        }
        Self { default: allowed.first().cloned().unwrap_or_default(), allowed }
    }
}
