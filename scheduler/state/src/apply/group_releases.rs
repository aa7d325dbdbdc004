//! Records changes as releases of their groups, and keeps these within their limits.

use std::collections::{BTreeSet, BinaryHeap};
use std::sync::Arc;

use base::ids::{AppId, GroupId};
use base::limits::{ALL_RELEASES_BYTES_MAX, RELEASE_BYTES_MAX, RELEASE_TEXT_BYTES_MAX, RELEASES_MAX};
use mutants::Mutant;
use spec::app::StoredApp;

use super::ApplyContext;
use super::groups::resolve;
use crate::model::{
    Deploy, GroupDeploy, GroupRefusal, GroupRelease, Outcome, RefusalReason, ReleaseNote, ReleaseRequest,
    State, groups_around,
};

impl ApplyContext<'_> {
    /// Accepts or refuses a change that is a release.
    pub(super) fn deploy_release(
        &mut self,
        change: GroupDeploy,
        request: ReleaseRequest,
    ) -> Result<Outcome, RefusalReason> {
        let mut new_expiry = None;
        if let Some(lifetime) = request.lifetime {
            let group = only_top_level_group(&change.deploy).ok_or(GroupRefusal::NotOneGroup)?;
            self.check_path(group.as_str())?;
            new_expiry = Some((self.state.expiry_after(&group, lifetime, change.deploy.id)?, group));
        }
        let token_group = self.token_group();
        let mut groups = BTreeSet::new();
        let outcome = self.deploy(change.deploy.id, |state| {
            let change = resolve(state, change, &token_group)?;
            let put = change.deploy.put.iter().map(|put| &put.app.0.id);
            groups = put.chain(&change.deploy.remove).flat_map(recording_groups).collect();
            Ok(change)
        })?;
        if let Some((expiry, group)) = new_expiry {
            self.state.set_expiry(group, expiry);
        }
        let by = self.requester.as_ref().map(|by| by.name.clone()).unwrap_or_default();
        groups.retain(|group| self.state.has_group(group.as_str()));
        groups.into_iter().for_each(|group| self.state.record_release(group, &by, &request.note));
        self.state.trim_releases(ALL_RELEASES_BYTES_MAX);
        Ok(outcome)
    }
}

fn only_top_level_group(deploy: &Deploy) -> Option<GroupId> {
    let mut groups = deploy.put.iter().map(|put| groups_around(put.app.0.id.as_str()).next());
    GroupId::parse(groups.next()?.filter(|first| groups.all(|other| other == Some(first)))?).ok()
}

fn recording_groups(app: &AppId) -> impl Iterator<Item = GroupId> {
    let root = Some(GroupId::of_app(app)).filter(GroupId::is_root);
    groups_around(app.as_str()).filter_map(|path| GroupId::parse(path).ok()).chain(root)
}

impl State {
    fn record_release(&mut self, group: GroupId, by: &Arc<str>, note: &ReleaseNote) {
        let version = self.root_version;
        let mut bytes = 0;
        let entries = self
            .released_apps(&group)
            .filter(|entry| !mutants::is_enabled(Mutant::PartialRelease) || entry.app.version == version);
        let apps: Option<Vec<_>> = entries
            .map(|entry| {
                bytes += entry.definition_bytes;
                (bytes <= RELEASE_BYTES_MAX).then(|| StoredApp(entry.stored_definition().clone()))
            })
            .collect();
        let earlier = self.releases_of_group(&group);
        // A timer that deploys the same again and again must not push out the history.
        if earlier
            .last()
            .is_some_and(|last| apps.is_some() && (&last.by, &last.note, &last.apps) == (by, note, &apps))
        {
            return;
        }
        let release = GroupRelease {
            number: earlier.last().map_or(1, |last| last.number + 1),
            version,
            by: by.clone(),
            note: note.clone(),
            bytes: 3 * RELEASE_TEXT_BYTES_MAX + if apps.is_some() { bytes } else { 0 },
            apps,
        };
        let kept = &earlier[earlier.len().saturating_sub(RELEASES_MAX - 1)..];
        let releases = kept.iter().cloned().chain([Arc::new(release)]).collect();
        self.group_releases.insert(group, releases);
    }

    /// Takes the oldest release from the group with the most bytes until all fit, so that a busy group costs others nothing.
    pub(crate) fn trim_releases(&mut self, bytes_max: usize) {
        let size =
            |releases: &[Arc<GroupRelease>]| releases.iter().map(|release| release.bytes).sum::<usize>();
        let mut sizes: BinaryHeap<_> =
            self.group_releases.iter().map(|(group, releases)| (size(releases), group.clone())).collect();
        let mut total: usize = sizes.iter().map(|(bytes, _)| bytes).sum();
        while total > bytes_max
            && let Some((bytes, group)) = sizes.pop()
        {
            let releases = self.group_releases.remove(&group).unwrap_or_default();
            let kept = releases.get(1..).unwrap_or_default();
            total -= bytes - size(kept);
            if !kept.is_empty() {
                sizes.push((size(kept), group.clone()));
                self.group_releases.insert(group, kept.into());
            }
        }
    }
}
