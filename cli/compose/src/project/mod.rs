//! Reads a project as Compose does.
//!
//! `files` finds the files, and takes each through `yaml`, `variables` and `convert`, and `merge` lays them over each other.
//! `complete` adds the defaults, `validate` checks the whole, and `print` writes it. `schema` has the keys for all of them.
//! Only this module touches the disk.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use serde_json::{Map, Value};

use crate::error::{ComposeError, ComposeResult};
use crate::limits::{EXPANDED_BYTES_MAX, FILE_BYTES_MAX};
use files::{FILE_NAMES, ProjectReader};
use print::Notation;
use tree::{ComposeItem, Position, SizeAllowance};
pub use variables::UnsetVariable;

mod complete;
mod convert;
mod files;
mod merge;
mod options;
mod paths;
mod print;
mod schema;
mod short;
mod stored;
mod tree;
mod units;
mod validate;
mod variables;
mod yaml;

#[cfg(test)]
mod tests;

pub use files::normalized_name;
pub use options::Options;

/// A project with all its files merged and every short form written out.
#[derive(Debug, Clone, Default)]
pub struct Project {
    /// The name of the project.
    pub name: String,
    /// The directory that relative paths started from.
    pub directory: PathBuf,
    /// What `docker compose config --format json` prints, but with `$` not doubled.
    pub config: Value,
    /// What is probably not meant as it was read, such as a variable that is not set.
    pub warnings: Vec<String>,
    /// The uses of variables that are not set.
    pub unset: Vec<UnsetVariable>,
    /// What a checkout may have or lack, each with whether this one has it: `the variable X` for one with a default that neither
    /// the shell nor the cluster sets, and `the file X` for an env file that is not required.
    pub optional_inputs: BTreeMap<String, bool>,
    /// The `x-` keys of each service that has any, which `config` lacks.
    pub extensions: BTreeMap<String, Map<String, Value>>,
    /// The variables of the shell and of `.env`, from which secrets and configs with `environment` take their values.
    pub environment: BTreeMap<String, String>,
    /// The services that are left out because their profiles are inactive.
    pub disabled: Vec<String>,
    /// The sources of bind mounts that were written as relative paths.
    pub relative_sources: BTreeSet<PathBuf>,
    /// Whether the cluster has variables for it.
    pub has_stored_variables: bool,
    tree: ComposeItem,
}

impl Project {
    /// Returns an `x-` flag of an entry in a service's `volumes`, which `config` lacks.
    pub(crate) fn mount_flag(&self, service: &str, index: usize, key: &str) -> Option<bool> {
        self.tree
            .find(&["services", service, "volumes"])?
            .items()
            .get(index)
            .and_then(|mount| extension_flag(mount, key))
    }

    /// Returns an `x-` flag of a declared volume.
    pub(crate) fn volume_flag(&self, volume: &str, key: &str) -> Option<bool> {
        extension_flag(self.tree.find(&["volumes", volume])?, key)
    }

    /// Returns the outermost `x-` keys, each after the keys that lead to it.
    pub(crate) fn extension_keys(&self) -> Vec<(Vec<String>, &str)> {
        let (mut found, mut pending) = (Vec::new(), vec![(Vec::new(), &self.tree)]);
        while let Some((path, item)) = pending.pop() {
            let below = |key: String| [&path[..], &[key]].concat();
            pending.extend(
                item.items().iter().enumerate().map(|(index, item)| (below(index.to_string()), item)),
            );
            for (key, item) in item.entries() {
                // The keys of a section are names.
                match key.starts_with("x-") && path.len() != 1 {
                    true => found.push((path.clone(), key.as_str())),
                    false => pending.push((below(key.clone()), item)),
                }
            }
        }
        found
    }

    /// The text of `config --format json`.
    pub fn to_json(&self) -> String {
        print::json(&self.config)
    }

    /// The text of `config`.
    pub fn to_yaml(&self) -> String {
        print::yaml(&print::project(&self.tree, Notation::Yaml))
    }

    /// The file and line of a key, such as `compose.yaml:12`. An entry of a list is named by its index in `config`.
    pub fn locate(&self, keys: &[&str]) -> Option<String> {
        let item = keys.iter().try_fold(&self.tree, |item, key| {
            item.entries().get(*key).or_else(|| item.items().get(key.parse::<usize>().ok()?))
        })?;
        (item.at.line > 0).then(|| format!("{}:{}", item.at.file, item.at.line))
    }
}

/// A variable leaves text, which no schema turns into a flag under an `x-` key.
fn extension_flag(item: &ComposeItem, key: &str) -> Option<bool> {
    item.flag_of(key).or_else(|| spec::reader::parse_flag(item.text_of(key)))
}

/// Reads a project.
pub fn load(options: &Options) -> Result<Project, ComposeError> {
    read_project(
        ProjectReader::new(&with_absolute_directory(options)?, &read_file, EXPANDED_BYTES_MAX),
        options,
    )
}

/// Reads a project from `files`, which are keyed by their absolute paths, and lets it expand to `bytes_max`.
pub fn load_from_memory(
    options: &Options,
    files: &BTreeMap<PathBuf, Vec<u8>>,
    bytes_max: usize,
) -> Result<Project, ComposeError> {
    let read = |path: &Path| files.get(path).cloned().ok_or_else(|| io::ErrorKind::NotFound.into());
    read_project(ProjectReader::new(options, &read, bytes_max), options)
}

/// The name of a project. It needs no valid project, and no file at all if `-p` or `COMPOSE_PROJECT_NAME` gives the name.
pub fn project_name(options: &Options) -> Result<String, ComposeError> {
    let options = with_absolute_directory(options)?;
    let mut reader = ProjectReader::new(&options, &read_file, EXPANDED_BYTES_MAX);
    let files = reader.discover()?;
    if let Some(name) = reader.given_name()? {
        return Ok(name);
    }
    let documents = documents(&mut reader, &files)?;
    reader.name(&documents)
}

/// Returns the directory of a project if that gives it its name. It needs no valid project.
pub fn naming_directory(options: &Options) -> Result<Option<PathBuf>, ComposeError> {
    let options = with_absolute_directory(options)?;
    let mut reader = ProjectReader::new(&options, &read_file, EXPANDED_BYTES_MAX);
    let files = reader.discover()?;
    if reader.given_name()?.is_some() {
        return Ok(None);
    }
    let documents = documents(&mut reader, &files)?;
    if !reader.chosen_name(&documents)?.is_empty() {
        return Ok(None);
    }
    Ok(Some(reader.scopes[0].directory.clone()))
}

/// An env file, as `compose env import` reads it.
#[derive(Debug)]
pub struct EnvFile {
    /// Its variables.
    pub variables: BTreeMap<String, String>,
    /// Its path in the project, if a service has it as its `env_file` and it is not `.env`.
    pub of_services: Option<PathBuf>,
    /// What is probably not meant as it was read.
    pub warnings: Vec<String>,
}

/// Reads an env file; `-` is standard input. It needs no valid project.
pub fn env_file(options: &Options, file: &Path) -> Result<EnvFile, ComposeError> {
    let options = with_absolute_directory(options)?;
    let path =
        if file == Path::new("-") { file.to_owned() } else { paths::cleaned(&options.directory.join(file)) };
    let mut reader = ProjectReader::new(&options, &read_file, EXPANDED_BYTES_MAX);
    let variables = reader.variables_of(&path)?;
    let warnings = std::mem::take(&mut reader.tally.warnings);
    let files = reader.discover()?;
    let documents = reader.documents(&files, 0, None)?;
    let directory = &reader.scopes[0].directory;
    let services = documents.iter().flat_map(|document| document.entries_of("services").values());
    let entries =
        services.filter_map(|service| service.get("env_file")).flat_map(|it| it.items().iter().chain([it]));
    let mut named =
        entries.map(|entry| paths::cleaned(&directory.join(entry.text().unwrap_or(entry.text_of("path")))));
    let relative = path.strip_prefix(directory).ok().filter(|file| *file != Path::new(".env"));
    let of_services = relative.filter(|_| named.any(|named| named == path)).map(Path::to_owned);
    Ok(EnvFile { variables, of_services, warnings })
}

/// The top-level `x-context` of the last file that has one. It needs no valid project.
pub fn pinned_context(options: &Options) -> Result<Option<String>, ComposeError> {
    let options = with_absolute_directory(options)?;
    let mut reader = ProjectReader::new(&options, &read_file, EXPANDED_BYTES_MAX);
    let files = reader.discover()?;
    let documents = reader.documents(&files, 0, None)?;
    let Some(written) = documents.iter().rev().find_map(|document| document.get("x-context")) else {
        return Ok(None);
    };
    let text = written.text().ok_or_else(|| written.expected("the name of a context"))?;
    Ok(Some(reader.tally.interpolate(text, &[&reader.scopes[0].variables], &written.at)?))
}

/// Whether a file is Compose's rather than a definition: it has the key `services` or `include`. If it cannot be parsed,
/// its lines and its name decide, so that the right reader reports the mistake.
pub fn is_compose_file(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let has_usual_name = FILE_NAMES.contains(&name.as_ref());
    // Reading a pipe would take its content away.
    let bytes = path.is_file().then(|| read_file(path).ok()).flatten();
    let Some(text) = bytes.and_then(|bytes| spec::reader::decode(&bytes).ok()) else { return has_usual_name };
    match yaml::parse(
        &text,
        &Position::default(),
        &mut SizeAllowance::new(EXPANDED_BYTES_MAX),
        &mut Vec::new(),
    ) {
        Ok(documents) => {
            let has = |key: &str| documents.iter().any(|document| document.entries().contains_key(key));
            !has("id") && (has("services") || has("include") || has_usual_name)
        }
        Err(_) => has_usual_name || text.lines().any(|line| line.trim_end() == "services:"),
    }
}

fn with_absolute_directory(options: &Options) -> ComposeResult<Options> {
    let directory = std::path::absolute(Path::new(".").join(&options.directory))
        .map_err(|error| ComposeError(format!("cannot find the working directory: {error}")))?;
    Ok(Options { directory, ..options.clone() })
}

/// Reads at most one byte more than a file may have.
fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    /// A command may read its project twice, and a pipe gives its content once.
    static PIPES: Mutex<BTreeMap<PathBuf, Vec<u8>>> = Mutex::new(BTreeMap::new());
    fn bounded(source: impl Read) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        source.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
        Ok(bytes)
    }
    let is_input = path == Path::new("-");
    if !is_input && path.is_file() {
        return bounded(std::fs::File::open(path)?);
    }
    let mut pipes = PIPES.lock();
    if !pipes.contains_key(path) {
        let bytes = if is_input { bounded(io::stdin()) } else { bounded(std::fs::File::open(path)?) };
        pipes.insert(path.to_owned(), bytes?);
    }
    Ok(pipes[path].clone())
}

fn documents(reader: &mut ProjectReader<'_>, files: &[PathBuf]) -> ComposeResult<Vec<ComposeItem>> {
    let Some(first) = files.first() else {
        let directory = reader.scopes[0].directory.display();
        return Err(ComposeError(format!(
            "there is no compose.yaml in {directory} or above it; name a file with -f"
        )));
    };
    let documents = reader.documents(files, 0, None)?;
    if documents.iter().all(|document| document.entries().is_empty()) {
        return Err(ComposeError(format!("{} is empty", first.display())));
    }
    Ok(documents)
}

fn read_project(mut reader: ProjectReader<'_>, options: &Options) -> ComposeResult<Project> {
    let files = reader.discover()?;
    let documents = documents(&mut reader, &files)?;
    let name = reader.name(&documents)?;
    let mut tree = reader.assemble(documents, &files)?;
    convert::check_complete(&tree, &schema::PROJECT)?;

    let mut profiles = if options.profiles.is_empty() {
        reader.settings("COMPOSE_PROFILES", ",")
    } else {
        options.profiles.clone()
    };
    for service in options.services.iter().filter_map(|name| tree.entries_of("services").get(name)) {
        profiles.extend(service.items_of("profiles").iter().filter_map(ComposeItem::text).map(str::to_owned));
    }
    let disabled = complete::take_disabled(&mut tree, &profiles);
    complete::fill_in(&mut tree, &name, &mut reader)?;
    validate::validate(&tree, &disabled)?;
    complete::remove_unused(&mut tree);

    let mut environment = reader.scopes[0].variables.clone();
    let sources = tree.entries_of("secrets").values().chain(tree.entries_of("configs").values());
    for source in sources.filter_map(|source| source.get("environment")) {
        // An included project has variables of its own.
        let variable =
            source.text().and_then(|name| reader.scopes[source.at.scope].variables.get_key_value(name));
        environment.extend(variable.map(|(name, value)| (name.clone(), value.clone())));
    }
    let services = tree.entries_of("services").iter();
    let extensions =
        services.map(|(name, service)| (name.clone(), print::extensions(service, Notation::Json)));
    let stored = stored::of_file(&options.stored, None);
    let is_local = |name: &&String| !options.environment.contains_key(*name) && !stored.contains_key(*name);
    let variables = reader.tally.with_default.iter().filter(is_local);
    let variables = variables.map(|name| (format!("the variable {name}"), environment.contains_key(name)));
    let files =
        reader.tally.optional_files.iter().map(|(name, exists)| (format!("the file {name}"), *exists));
    let optional_inputs = variables.chain(files).collect();
    Ok(Project {
        name,
        directory: reader.scopes[0].directory.clone(),
        config: print::project(&tree, Notation::Json),
        warnings: reader.tally.warnings.into_iter().chain(reader.differences.warnings()).collect(),
        unset: reader.tally.unset,
        optional_inputs,
        extensions: extensions.filter(|(_, keys)| !keys.is_empty()).collect(),
        environment,
        disabled: disabled.into_keys().collect(),
        has_stored_variables: !options.stored.is_empty(),
        relative_sources: reader.tally.relative_sources,
        tree,
    })
}
