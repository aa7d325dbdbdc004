//! What `compose` does on this machine: it reads the project and looks at its files.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{env, fs};

use anyhow::{Context, anyhow};
use compose::translate::definition::{AppDefinition, Files};
use compose::translate::{LocalPath, Surroundings, Translation, Untranslatable};
use compose::{Options, Project};

use crate::args::{ComposeVerb, ConfigLists, ProjectArgs, RED, Verb, YELLOW};
use crate::changing::uploads::files::LocalFiles;
use crate::contexts;
use crate::output::table::paint;
use crate::output::terminal;

/// Files whose only purpose is that Git keeps their directory.
pub(crate) const PLACEHOLDERS: [&str; 3] = [".gitignore", ".gitkeep", ".keep"];

pub fn options(args: ProjectArgs) -> anyhow::Result<Options> {
    let ProjectArgs { files, project_name, profiles, env_files, project_directory, .. } = args;
    let directory = env::current_dir().context("cannot find the working directory")?;
    let variables =
        env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    // An absolute path says by itself how its directory is called.
    let is_absolute = project_directory.as_ref().or(files.first()).is_some_and(|path| path.is_absolute());
    let linked_names = if is_absolute { BTreeMap::new() } else { linked_names(&directory) };
    Ok(Options {
        directory,
        linked_names,
        files,
        project_name,
        profiles,
        env_files,
        project_directory,
        environment: variables.collect(),
        ..Options::default()
    })
}

/// Returns the names that `$PWD` has for the working directory and those around it. Compose names a project as the shell sees it.
fn linked_names(directory: &Path) -> BTreeMap<PathBuf, String> {
    let mut names = BTreeMap::new();
    let in_shell = PathBuf::from(env::var_os("PWD").unwrap_or_default());
    // A program that changes its directory leaves the variable as it is.
    if !in_shell.is_absolute() || in_shell.canonicalize().ok().as_deref() != Some(directory) {
        return names;
    }
    for path in in_shell.ancestors() {
        if let (Ok(real), Some(name)) = (path.canonicalize(), path.file_name())
            && directory.starts_with(&real)
        {
            names.entry(real).or_insert_with(|| name.to_string_lossy().into_owned());
        }
    }
    names
}

/// Names a file, and the override file beside it.
pub(crate) fn project_of_file(file: &Path) -> ProjectArgs {
    let stem = file.file_stem().unwrap_or_default().to_string_lossy();
    let overrides = ["yml", "yaml"].map(|ending| file.with_file_name(format!("{stem}.override.{ending}")));
    let overriding = overrides.into_iter().find(|file| file.is_file());
    ProjectArgs { files: [file.to_owned()].into_iter().chain(overriding).collect(), ..ProjectArgs::default() }
}

/// Returns the context that the Compose file of a verb names.
pub fn pinned_context(verb: &Verb) -> anyhow::Result<Option<String>> {
    let project = match verb {
        Verb::Compose {
            verb: ComposeVerb::Config { .. } | ComposeVerb::Convert | ComposeVerb::Version { .. },
            ..
        } => return Ok(None),
        Verb::Compose { project, .. } => project.clone(),
        Verb::Deploy(args) if compose::is_compose_file(args.file.as_ref()) => {
            project_of_file(args.file.as_ref())
        }
        _ => return Ok(None),
    };
    let mut saved = contexts::Saved::load()?;
    match compose::pinned_context(&options(project)?) {
        Ok(Some(name)) if name != contexts::LOCAL => {
            Ok(Some(saved.get(&name).context("x-context in the Compose file")?.name.clone()))
        }
        // With `-p` a verb may not need the file, and without contexts there is no other cluster to mistake.
        Err(_) if saved.contexts.is_empty() => Ok(None),
        pinned => Ok(pinned?),
    }
}

/// Reads a project, and prints its warnings.
pub fn load(options: &Options) -> anyhow::Result<Project> {
    let project = compose::load(options)?;
    project.warnings.iter().for_each(|warning| super::notes::warn(warning));
    Ok(project)
}

/// Reads a project with the profiles of these services, which must exist.
pub(crate) fn load_for(options: &Options, services: &[String]) -> anyhow::Result<Project> {
    let project = load(&Options { services: services.to_vec(), ..options.clone() })?;
    match services.iter().find(|name| project.config["services"].get(name).is_none()) {
        Some(name) => Err(anyhow!("no such service: {name}")),
        None => Ok(project),
    }
}

/// Prints a project, or one of its lists.
pub(crate) fn print_config(mut options: Options, lists: &ConfigLists, is_json: bool) -> anyhow::Result<()> {
    options.profiles.extend(lists.profiles.then(|| "*".to_owned()));
    let project = load(&options)?;
    let section = |key: &str| project.config[key].as_object().into_iter().flatten();
    let text = |value: &serde_json::Value| value.as_str().map(str::to_owned);
    let sections = [("services", lists.services), ("volumes", lists.volumes), ("networks", lists.networks)];
    let names: BTreeSet<String> = match sections.into_iter().find(|(_, is_asked)| *is_asked) {
        Some((key, _)) => section(key).map(|(name, _)| name.clone()).collect(),
        None if lists.images => section("services")
            .map(|(name, service)| text(&service["image"]).unwrap_or(format!("{}-{name}", project.name)))
            .collect(),
        None if lists.profiles => {
            let profiles = section("services").filter_map(|(_, service)| service["profiles"].as_array());
            profiles.flatten().filter_map(text).collect()
        }
        None => {
            terminal::print_json(
                if is_json { project.to_json() } else { project.to_yaml() }.trim_end_matches('\n'),
            );
            return Ok(());
        }
    };
    names.iter().for_each(|name| terminal::print(name));
    Ok(())
}

/// Translates a project, and prints what that changes.
pub fn translate(
    project: &Project,
    stores_secrets: bool,
    volumes: BTreeSet<String>,
) -> anyhow::Result<Translation> {
    let surroundings = Surroundings { local_path: &local_path, stores_secrets, volumes };
    let translation = compose::translate::translate(project, &surroundings)
        .map_err(|Untranslatable(errors)| refusal(&errors, &[]))?;
    translation.warnings.iter().for_each(|warning| super::notes::warn(warning));
    Ok(translation)
}

/// Prints each reason on a line of its own, and returns the error that ends the command.
pub fn refusal(errors: &[String], commands: &[String]) -> anyhow::Error {
    errors.iter().for_each(|error| terminal::print_error(&format!("{}: {error}", paint(RED, "error"))));
    match commands {
        [] => anyhow!("the project cannot be deployed, so nothing was changed"),
        _ => anyhow!(
            "nothing was changed. An administrator allows all of this with `{}`",
            commands.join(" && ")
        ),
    }
}

/// Prints a warning once, although `run` translates a project twice.
pub fn warn(warning: &str) {
    static PRINTED: parking_lot::Mutex<BTreeSet<String>> = parking_lot::Mutex::new(BTreeSet::new());
    if PRINTED.lock().insert(warning.to_owned()) {
        terminal::print_error(&format!("{}: {warning}", paint(YELLOW, "warning")));
    }
}

/// What cannot be read counts as a directory with content, so that its upload reports the error.
fn local_path(path: &Path) -> LocalPath {
    let is_placeholder = |entry: fs::DirEntry| PLACEHOLDERS.iter().any(|name| entry.file_name() == *name);
    match fs::metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => LocalPath::Absent,
        Ok(found) if found.is_file() => LocalPath::File(found.len()),
        Ok(found) if !found.is_dir() => LocalPath::Special,
        _ if fs::read_dir(path).is_ok_and(|mut all| all.all(|it| it.is_ok_and(is_placeholder))) => {
            LocalPath::EmptyDirectory
        }
        _ => LocalPath::Directory,
    }
}

/// Returns the owner that a program may insist on: that of the first mounted file that is private, or belongs to someone other than
/// the `project`'s directory.
pub(crate) fn owner_of_files(app: &AppDefinition, project: &Path) -> Option<String> {
    let user = fs::metadata(project).ok()?.uid();
    let mut open =
        Vec::from_iter(app.files.iter().rev().filter_map(|files| files.source.as_ref()?.canonicalize().ok()));
    let mut left = blobs::limits::TREE_ENTRIES_MAX;
    while let Some(path) = open.pop().filter(|_| left > 0 && !cfg!(target_os = "macos")) {
        left -= 1;
        let Ok(found) = fs::symlink_metadata(&path) else { continue };
        let is_foreign = ![0, user].contains(&found.uid());
        if (is_foreign || found.mode() & 0o004 == 0) && (found.uid(), found.gid()) != (0, 0) {
            return Some(format!("{}:{}", found.uid(), found.gid()));
        }
        let inner = found.is_dir().then(|| fs::read_dir(&path).ok()).flatten().into_iter().flatten();
        open.extend(inner.flatten().map(|entry| entry.path()).collect::<BTreeSet<_>>().into_iter().rev());
    }
    None
}

/// Reads the local files of an app, and puts the ids of their content in their place.
pub async fn read_files(files: &mut LocalFiles, app: &mut AppDefinition, place: &str) -> anyhow::Result<()> {
    let mut document = serde_json::to_value(&*app)?;
    files.add(&mut document, place).await?;
    let tree = |list: &str, index: usize| serde_json::from_value(document[list][index]["tree"].clone());
    for (index, file) in app.files.iter_mut().enumerate() {
        *file =
            Files { tree: tree("files", index)?, source: None, content: None, mode: None, ..file.clone() };
    }
    for (index, mount) in app.shared_volumes.iter_mut().enumerate() {
        mount.tree = tree("sharedVolumes", index)?;
        mount.source = None;
    }
    Ok(())
}
