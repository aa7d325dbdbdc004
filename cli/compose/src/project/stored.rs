//! The variables that the cluster has for a project, and how they take the place of local ones.

use std::collections::BTreeSet;
use std::path::Path;

use super::variables::VariableMap;

/// Returns the variables for the env file with this relative path, or without one those for interpolation.
pub(super) fn of_file(stored: &VariableMap, file: Option<&Path>) -> VariableMap {
    let own = stored.iter().filter_map(|(key, value)| {
        let (of, name) =
            key.rsplit_once(':').map_or((None, &**key), |(of, name)| (Some(Path::new(of)), name));
        (of == file).then(|| (name.to_owned(), value.clone()))
    });
    own.collect()
}

/// How the local variables differ from the cluster's, by their names.
#[derive(Default)]
pub(super) struct LocalDifferences {
    overridden: BTreeSet<String>,
    only_local: BTreeSet<String>,
}

impl LocalDifferences {
    /// Notes the variables of the shell that lose.
    pub(crate) fn of_shell(shell: &VariableMap, stored: &VariableMap) -> Self {
        let differing = shell.iter().filter(|(name, value)| stored.get(*name).is_some_and(|it| it != *value));
        Self { overridden: differing.map(|(name, _)| name.clone()).collect(), ..Self::default() }
    }

    /// Notes the variables of a file that lose, and those that the cluster lacks.
    pub fn add_file(&mut self, local: &VariableMap, stored: &VariableMap) {
        self.overridden.append(&mut Self::of_shell(local, stored).overridden);
        let own = local.keys().filter(|name| !stored.contains_key(*name) && !name.starts_with("COMPOSE_"));
        self.only_local.extend(own.filter(|_| !stored.is_empty()).cloned());
    }

    pub fn warnings(self) -> impl Iterator<Item = String> {
        let listed = |names: BTreeSet<String>| (!names.is_empty()).then(|| Vec::from_iter(names).join(", "));
        let overridden = listed(self.overridden)
            .map(|names| format!("the cluster's variables win over your values of {names}"));
        let only_local = listed(self.only_local).map(|names| {
            format!("the cluster has no value for {names}, so your local files decide; `clusterctl compose env set NAME=VALUE` stores one")
        });
        overridden.into_iter().chain(only_local)
    }
}
