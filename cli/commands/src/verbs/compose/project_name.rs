//! Checks that a name which comes from a directory stands for the project that the user means.
//!
//! Under Compose such a name only has to be unique on one machine. A cluster is shared, so it can go wrong in two ways: another
//! repository has a directory of the same name, or the same directory has another name through a symbolic link. Either stops the
//! command. A name from `-p`, `COMPOSE_PROJECT_NAME` or the file is taken as it is.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{bail, ensure};
use api::{ReleaseList, VolumeList};
use client::MasterClient;
use compose::Options;
use compose::translate::group_id;

use super::deployed::DeployedProject;
use super::repository::Repository;
use crate::changing::releases;

/// Most entries of a directory that are searched for links.
const ENTRIES_MAX: usize = 1000;

/// Fails if the project is deployed under another name or, for a command that `may_change` it, from another repository.
pub async fn check(master: &MasterClient, options: &Options, may_change: bool) -> anyhow::Result<()> {
    // The command itself says what is wrong with the files, if it needs them.
    let (Ok(Some(directory)), Ok(name)) =
        (compose::naming_directory(options), compose::project_name(options))
    else {
        return Ok(());
    };
    check_other_names(master, &name, &directory).await?;
    if may_change {
        check_repository(&name, &directory, &releases::read(master, &group_id(&name)).await?)?;
    }
    Ok(())
}

fn check_repository(name: &str, directory: &Path, known: &ReleaseList) -> anyhow::Result<()> {
    if known.repository.is_empty() && known.releases.is_empty() {
        return Ok(());
    }
    let last = known.releases.first().map(|last| format!(" ({})", releases::origin(&last.origin)));
    ensure!(
        !Repository::around(directory).is_unrelated_to(known),
        "the project {name} is named after its directory, and the cluster has one of that name from another Git repository or \
         another directory{}. Nothing was changed. Give yours a name of its own with `-p NAME`, or with `name:` in its file. If you mean the deployed \
         one, add `-p {name}`",
        last.unwrap_or_default()
    );
    Ok(())
}

async fn check_other_names(master: &MasterClient, name: &str, directory: &Path) -> anyhow::Result<()> {
    let Ok(real) = directory.canonicalize() else { return Ok(()) };
    let real_name = name_of(&real);
    let mut others = links_to(&real);
    others.insert(real_name.clone());
    others.retain(|other| other != name && !other.is_empty());
    if others.is_empty() {
        return Ok(());
    }

    let deployed = deployed_names(master).await?;
    if deployed.iter().any(|it| group_id(it) == group_id(name)) {
        return Ok(());
    }
    let is_meant = |deployed: &&String| {
        let is_earlier_target = real_name != name && are_numbered_alike(deployed, &real_name);
        is_earlier_target || others.iter().any(|other| group_id(other) == group_id(deployed))
    };
    if let Some(other) = deployed.iter().rfind(is_meant) {
        bail!(
            "the project is called {name} here, but through a symbolic link it seems to be deployed as {other}, with volumes of its \
             own. Nothing was changed. To go on with that one, add `-p {other}`, or put `name: \"{other}\"` into \
             the file. `clusterctl compose -p {name} up` starts a new one"
        );
    }
    Ok(())
}

/// Returns the names of the projects that have services, and of the groups that have only volumes, as after `down`.
async fn deployed_names(master: &MasterClient) -> anyhow::Result<BTreeSet<String>> {
    let projects = DeployedProject::all(master).await?;
    let services = projects.iter().flat_map(DeployedProject::definitions);
    let mut names = BTreeSet::from_iter(services.map(|app| app.project().to_owned()));

    let VolumeList { volumes, .. } = master.get("/v1/volumes").await?;
    for volume in &volumes {
        if let Some((group, _)) = volume.owner.rsplit_once('/')
            && !projects.iter().any(|project| project.group == group)
        {
            names.insert(group.trim_start_matches('/').to_owned());
        }
    }
    Ok(names)
}

fn name_of(path: &Path) -> String {
    compose::normalized_name(&path.file_name().unwrap_or_default().to_string_lossy())
}

/// Returns the names of the links to a directory that are beside it or beside its parent, as `current` is for `releases/7`.
fn links_to(real: &Path) -> BTreeSet<String> {
    let around = real.ancestors().skip(1).take(2).filter_map(|outer| fs::read_dir(outer).ok());
    let entries = around.flat_map(|entries| entries.flatten().take(ENTRIES_MAX));
    let links = entries
        .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_symlink()))
        .map(|entry| entry.path());
    links
        .filter(|link| link.canonicalize().is_ok_and(|target| target == real))
        .map(|link| name_of(&link))
        .collect()
}

/// Whether two names look like those of two releases: they differ only in their numbers, or are both hashes of commits.
fn are_numbered_alike(one: &str, other: &str) -> bool {
    let has_digit = |name: &str| name.bytes().any(|byte| byte.is_ascii_digit());
    let is_hash = |name: &str| name.len() >= 7 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
    let letters = |name: &str| name.replace(|letter: char| !letter.is_ascii_alphabetic(), "");
    is_hash(one) && is_hash(other) || has_digit(one) && has_digit(other) && letters(one) == letters(other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_directories_of_releases_are_told_from_those_of_other_projects() {
        for (one, other, expected) in [
            ("20270107", "20270108", true),
            ("shop-v9", "shop-v10", true),
            ("0f4a3c5", "e8d91b2", true),
            ("shop", "shop-2", false),
            ("shop-1", "blog-2", false),
        ] {
            assert_eq!(are_numbered_alike(one, other), expected, "{one} {other}");
        }
    }
}
