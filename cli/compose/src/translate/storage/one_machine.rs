//! Finds the services that need each other's machine although they share no volume.

use std::collections::BTreeSet;
use std::path::Path;

use super::{MountSource, ServiceMount};
use crate::translate::draft::AppDraft;

/// Gives `sharesMachine` to a reader of Docker's socket with the services that it may look for, and to services that meet in a
/// directory for sockets.
pub(super) fn read(mounts: &[ServiceMount<'_>], drafts: &mut [AppDraft<'_>]) {
    let can_join = |draft: &AppDraft<'_>| {
        !draft.is_global()
            && !draft.app.members
            && draft.app.constraints.iter().all(|constraint| constraint[1] != "MAX_PER")
    };
    let paths =
        mounts.iter().filter(|mount| can_join(&drafts[mount.user])).filter_map(|mount| match &mount.source {
            MountSource::Host(path) => Some((mount, path.as_path())),
            _ => None,
        });
    let (sockets, others): (Vec<_>, Vec<_>) = paths.partition(|(_, path)| path.ends_with("docker.sock"));
    let mut members = Vec::from_iter(sockets.iter().map(|(mount, _)| mount.user));
    // Replicas ask to spread, unless labels announce them to the reader.
    let is_sought = |draft: &AppDraft<'_>| {
        let spreads = draft.app.instances > Some(1) || draft.app.autoscale.is_some();
        !sockets.is_empty() && can_join(draft) && (!spreads || draft.service.value["labels"].is_object())
    };
    members.extend((0..drafts.len()).filter(|user| is_sought(&drafts[*user])));
    for (writer, written) in others.iter().filter(|(mount, path)| !mount.is_read_only && is_for_sockets(path))
    {
        let readers =
            others.iter().filter(|(mount, path)| mount.user != writer.user && path.starts_with(written));
        members.extend(readers.flat_map(|(reader, _)| [writer.user, reader.user]));
    }
    // The first placement counts for all. A service with another one has asked to be elsewhere.
    let placement =
        members.iter().map(|user| drafts[*user].app.constraints.clone()).find(|it| !it.is_empty());
    let placement = placement.unwrap_or_default();
    let members: BTreeSet<usize> = members
        .into_iter()
        .filter(|user| [&[][..], &placement].contains(&&drafts[*user].app.constraints[..]))
        .collect();
    for user in members.iter().filter(|_| members.len() > 1) {
        drafts[*user].app.shares_machine = true;
        drafts[*user].app.constraints.clone_from(&placement);
    }
    let apart = Vec::from_iter(
        drafts.iter().filter(|it| !it.app.shares_machine && !it.is_global()).map(|it| &*it.name),
    );
    for (mount, _) in sockets.iter().filter(|_| !apart.is_empty() && drafts.len() > 1) {
        let names = apart.join(", ");
        mount
            .setting
            .warn(format!("shows only the containers of its own machine, and {names} may run elsewhere"));
    }
}

fn is_for_sockets(path: &Path) -> bool {
    super::is_system_path(path)
        && ["/run", "/var/run", "/dev/shm"].iter().any(|place| path.starts_with(place))
        || path.extension().is_some_and(|ending| ending == "sock")
}
