//! Finds the line of the field that an error of the masters is about.

use super::tree::SourceNode;

impl SourceNode {
    /// Returns the line of the field at `path`, or else of the nearest value around it; `None` if the path leads nowhere. Paths
    /// are those of the masters: `/container/volumes(0)/mode` or `/roles/0/mem`, perhaps after the id of an app or a group.
    pub fn line_of(&self, path: &str) -> Option<usize> {
        let steps: Vec<&str> = steps(path).collect();
        let mut starts = self.definitions();
        if let [only] = self.parts() {
            starts.push((Vec::new(), only));
            // A policy sees a job as an app, so its paths lack `run`. Roles may override what is there.
            if let Some(run) = only.get("run").filter(|_| only.get("roles").is_none()) {
                starts.extend([(Vec::new(), run), (vec!["container"], run)]);
            }
        }
        let found = starts.into_iter().filter_map(|(id, node)| {
            let (followed, line) = node.follow(steps.strip_prefix(id.as_slice())?);
            Some((id.len() + followed, line))
        });
        found
            .filter(|(followed, _)| *followed > 0)
            .max_by_key(|(followed, _)| *followed)
            .map(|(_, line)| line)
    }

    /// Returns the line of the app or group with this absolute id.
    pub fn line_of_definition(&self, id: &str) -> Option<usize> {
        let mut definitions = self.definitions().into_iter();
        definitions.find(|(own, _)| own.iter().copied().eq(steps(id))).map(|(_, node)| node.line)
    }

    /// Returns all apps and groups with the segments of their absolute ids.
    fn definitions(&self) -> Vec<(Vec<&str>, &Self)> {
        let mut found = Vec::new();
        self.add_definitions(&[], &mut found);
        found
    }

    fn add_definitions<'n>(&'n self, group: &[&'n str], found: &mut Vec<(Vec<&'n str>, &'n Self)>) {
        for part in self.parts() {
            let Some(id) = part.get("id").and_then(Self::text) else { continue };
            let base = if id.starts_with('/') { &[] } else { group };
            let id: Vec<&str> = base.iter().copied().chain(steps(id)).collect();
            for members in ["apps", "groups"].into_iter().filter_map(|key| part.get(key)) {
                members.add_definitions(&id, found);
            }
            found.push((id, part));
        }
    }

    /// Follows a path as far as it exists. Returns the number of steps taken, and the line reached.
    fn follow(&self, steps: &[&str]) -> (usize, usize) {
        let (mut node, mut line) = (self, self.line);
        for (taken, step) in steps.iter().enumerate() {
            let element = || node.elements().get(step.parse::<usize>().ok()?).map(|next| (next, next.line));
            let next = node.entry(step).map(|entry| (&entry.node, entry.line)).or_else(element);
            let Some(next) = next else { return (taken, line) };
            (node, line) = next;
        }
        (steps.len(), line)
    }
}

fn steps(path: &str) -> impl Iterator<Item = &str> {
    path.split(['/', '(', ')']).filter(|step| !step.is_empty())
}
