//! Finds the files of a project, and reads them into one tree: interpolation, `include`, `extends` and override files.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use super::convert::{FileConverter, check_complete};
use super::merge::merge;
use super::options::Options;
use super::paths::cleaned;
use super::schema::{KeyShape, PROJECT, RESOURCES, SERVICE};
use super::stored::{self, LocalDifferences};
use super::tree::{ComposeItem, ItemContent, Position};
use super::variables::{ReadingTally, VariableMap};
use super::yaml;
use crate::error::{ComposeError, ComposeResult, excerpt, suggestion};
use crate::limits::{FILE_BYTES_MAX, FILE_READS_MAX, NESTING_MAX};

/// In the order in which Compose looks for them.
pub(super) const FILE_NAMES: [&str; 4] =
    ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
const OVERRIDE_NAMES: [&str; 4] = [
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
];
/// What messages call the overlay of the options.
const OVERLAY_NAME: &str = "the command line";

/// Returns the content of a file.
pub(super) type ReadFile<'a> = &'a dyn Fn(&Path) -> io::Result<Vec<u8>>;

/// What the project itself, or one that it includes, resolves paths and variables with.
#[derive(Clone)]
pub(super) struct ProjectScope {
    pub directory: PathBuf,
    pub variables: VariableMap,
}

pub(super) struct ProjectReader<'a> {
    options: &'a Options,
    read: ReadFile<'a>,
    reads: usize,
    /// The files that are being read, each included by the one before it.
    including: Vec<PathBuf>,
    /// The interpolated files that services extend, by scope and path.
    extended: BTreeMap<(usize, PathBuf), ComposeItem>,
    /// The first is that of the project itself.
    pub scopes: Vec<ProjectScope>,
    pub tally: ReadingTally,
    pub differences: LocalDifferences,
}

impl<'a> ProjectReader<'a> {
    pub fn new(options: &'a Options, read: ReadFile<'a>, bytes_max: usize) -> Self {
        let (mut variables, stored) = (options.environment.clone(), stored::of_file(&options.stored, None));
        let differences = LocalDifferences::of_shell(&variables, &stored);
        variables.extend(stored);
        let scope = ProjectScope { directory: cleaned(&options.directory), variables };
        let tally = ReadingTally::new(bytes_max);
        Self {
            options,
            read,
            reads: 0,
            including: Vec::new(),
            extended: BTreeMap::new(),
            scopes: vec![scope],
            tally,
            differences,
        }
    }

    /// The start of a file, which messages name relative to the working directory.
    fn start_of(&self, path: &Path, scope: usize) -> Position {
        let shown = path.strip_prefix(cleaned(&self.options.directory)).unwrap_or(path);
        Position { file: shown.to_string_lossy().into(), line: 1, key: "".into(), scope }
    }

    /// Returns `None` if the file is missing and not required. `from` is the key that names the file.
    fn text(
        &mut self,
        path: &Path,
        is_required: bool,
        from: Option<&Position>,
    ) -> ComposeResult<Option<String>> {
        let file = self.start_of(path, 0);
        let fail = |reason: String| {
            let message = format!("cannot read {}: {reason}", file.file);
            from.map_or_else(|| ComposeError(message.clone()), |from| from.error(&message))
        };
        self.reads += 1;
        if self.reads > FILE_READS_MAX {
            return Err(fail(format!("a project may read at most {FILE_READS_MAX} files")));
        }
        match (self.read)(path) {
            Ok(bytes) if bytes.len() > FILE_BYTES_MAX => {
                Err(fail(format!("it is larger than {} MiB", FILE_BYTES_MAX >> 20)))
            }
            Ok(bytes) => spec::reader::decode(&bytes)
                .map(Some)
                .map_err(|error| Position { line: error.line, ..file.clone() }.error(error.message)),
            Err(error) if is_missing(&error) && !is_required => Ok(None),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                Err(fail("there is no such file".to_owned()))
            }
            Err(error) => Err(fail(error.to_string())),
        }
    }

    /// Adds the variables of an env file or a label file to `defined`. `entry` is the long form of `env_file`.
    pub fn env_file(
        &mut self,
        entry: &ComposeItem,
        outer: &[&VariableMap],
        defined: &mut VariableMap,
    ) -> ComposeResult {
        let path = Path::new(entry.text().unwrap_or(entry.text_of("path")));
        let stored = self.stored_for(path, &self.scopes[0].directory);
        let is_required = entry.flag_of("required") != Some(false) && stored.is_empty();
        let text = self.text(path, is_required, Some(&entry.at))?;
        let (file, earlier) = (self.start_of(path, entry.at.scope), defined.clone());
        if !is_required && stored.is_empty() {
            let name = path.strip_prefix(&self.scopes[0].directory).unwrap_or(path);
            self.tally.optional_files.insert(name.display().to_string(), text.is_some());
        }
        let text = text.unwrap_or_default();
        let outer = [&[&stored], outer].concat();
        self.tally.read_env_file(&text, &file, entry.text_of("format") == "raw", &outer, defined)?;
        let mut own = defined.clone();
        own.retain(|name, value| earlier.get(name) != Some(value));
        self.differences.add_file(&own, &stored);
        defined.extend(stored);
        Ok(())
    }

    /// Returns the cluster's variables for an env file. The project's `.env` stands for those without a file.
    fn stored_for(&self, path: &Path, directory: &Path) -> VariableMap {
        let Ok(relative) = path.strip_prefix(directory) else { return VariableMap::new() };
        stored::of_file(&self.options.stored, Some(relative).filter(|file| *file != Path::new(".env")))
    }

    /// Returns the variables of one env file. As in a release, they may refer to the cluster's.
    pub(crate) fn variables_of(&mut self, path: &Path) -> ComposeResult<VariableMap> {
        let (text, mut defined) = (self.text(path, true, None)?.unwrap_or_default(), VariableMap::new());
        let known = stored::of_file(&self.options.stored, None);
        self.tally.read_import(&text, &self.start_of(path, 0), &known, &mut defined)?;
        Ok(defined)
    }

    /// Adds the variables of `files` that a scope does not have yet. Among the files, the later ones win.
    fn add_variables(
        &mut self,
        scope: usize,
        files: &[PathBuf],
        are_required: bool,
        from: Option<&Position>,
    ) -> ComposeResult {
        let mut defined = VariableMap::new();
        for path in files {
            let text = self.text(path, are_required, from)?.unwrap_or_default();
            let file = self.start_of(path, scope);
            self.tally.read_env_file(&text, &file, false, &[&self.scopes[scope].variables], &mut defined)?;
        }
        if scope == 0 {
            let mut stored = stored::of_file(&self.options.stored, None);
            files.iter().for_each(|path| stored.extend(self.stored_for(path, &self.scopes[0].directory)));
            self.differences.add_file(&defined, &stored);
            self.scopes[0].variables.extend(stored);
        }
        defined.append(&mut self.scopes[scope].variables);
        self.scopes[scope].variables = defined;
        Ok(())
    }

    fn setting(&self, name: &str) -> Option<&str> {
        self.scopes[0].variables.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    /// The entries of a variable that is a list.
    pub fn settings(&self, name: &str, separator: &str) -> Vec<String> {
        let entries = self.setting(name).unwrap_or_default().split(separator).map(str::trim);
        entries.filter(|entry| !entry.is_empty()).map(str::to_owned).collect()
    }

    /// Returns the project's files, none if there are none, and sets its directory and its variables.
    pub fn discover(&mut self) -> ComposeResult<Vec<PathBuf>> {
        let here = self.scopes[0].directory.clone();
        let resolve =
            |path: &PathBuf| if path == Path::new("-") { path.clone() } else { cleaned(&here.join(path)) };
        let mut env_files = self.options.env_files.clone();
        if env_files.is_empty() {
            env_files.extend(self.settings("COMPOSE_ENV_FILES", ",").into_iter().map(PathBuf::from));
        }
        let is_disabled = self
            .setting("COMPOSE_DISABLE_ENV_FILE")
            .is_some_and(|value| ["1", "t", "true"].contains(&value.to_ascii_lowercase().as_str()));
        let reads_dot_env = env_files.is_empty() && !is_disabled;
        self.add_variables(0, &env_files.iter().map(resolve).collect::<Vec<_>>(), true, None)?;

        let mut files = self.options.files.clone();
        let searches = files.is_empty();
        let given = self.options.project_directory.as_ref().map(resolve);
        let start = given.as_ref().unwrap_or(&here);
        if searches {
            // It may set COMPOSE_FILE.
            if reads_dot_env {
                self.add_variables(0, &[start.join(".env")], false, None)?;
            }
            let separator = self.setting("COMPOSE_PATH_SEPARATOR").unwrap_or(":");
            files.extend(self.settings("COMPOSE_FILE", separator).into_iter().map(PathBuf::from));
        }
        if files.is_empty() {
            for directory in start.ancestors() {
                if let Some(file) = self.first_of(directory, FILE_NAMES) {
                    files.push(file);
                    files.extend(self.first_of(directory, OVERRIDE_NAMES));
                    break;
                }
            }
        }
        let files: Vec<_> = files.iter().map(resolve).collect();
        let first = files.iter().find(|file| *file != Path::new("-"));
        let directory = given.as_deref().or(first.and_then(|file| file.parent())).unwrap_or(&here);
        if reads_dot_env && !(searches && directory == start) {
            self.add_variables(0, &[directory.join(".env")], false, None)?;
        }
        self.scopes[0].directory = directory.to_owned();
        Ok(files.into_iter().chain(self.options.overlay.as_ref().map(|_| OVERLAY_NAME.into())).collect())
    }

    fn first_of(&mut self, directory: &Path, names: [&str; 4]) -> Option<PathBuf> {
        let exists = |name: &&str| !(self.read)(&directory.join(name)).is_err_and(|error| is_missing(&error));
        let found: Vec<_> = names.into_iter().filter(exists).collect();
        if let [first, second, ..] = found[..] {
            self.tally.warnings.push(format!("{second} is ignored, because there is a {first}"));
        }
        found.first().map(|name| directory.join(name))
    }

    /// Returns the name that `-p` or `COMPOSE_PROJECT_NAME` gives.
    pub(crate) fn given_name(&self) -> ComposeResult<Option<String>> {
        let given = self.options.project_name.as_deref().filter(|name| !name.is_empty());
        match given.or(self.setting("COMPOSE_PROJECT_NAME")) {
            Some(name) if normalized_name(name) != name => Err(ComposeError(format!(
                "{:?} is not a project name: use lowercase letters, digits, \"-\" and \"_\", and begin with a letter \
                 or a digit",
                excerpt(name)
            ))),
            name => Ok(name.map(str::to_owned)),
        }
    }

    /// Returns the name that the user has chosen for the project; it is empty if there is none.
    pub(crate) fn chosen_name(&mut self, documents: &[ComposeItem]) -> ComposeResult<String> {
        let mut name = self.given_name()?.unwrap_or_default();
        if name.is_empty()
            && let Some(written) = documents.iter().rev().find_map(|document| document.get("name"))
        {
            let text = written.text().ok_or_else(|| written.expected("a string"))?;
            name =
                normalized_name(&self.tally.interpolate(text, &[&self.scopes[0].variables], &written.at)?);
        }
        Ok(name)
    }

    /// Returns the name of the project, and makes it a variable.
    pub fn name(&mut self, documents: &[ComposeItem]) -> ComposeResult<String> {
        let mut name = self.chosen_name(documents)?;
        if name.is_empty() {
            let directory = &self.scopes[0].directory;
            let own = directory.file_name().unwrap_or_default().to_string_lossy();
            name = normalized_name(self.options.linked_names.get(directory).map_or(&*own, String::as_str));
        }
        if name.is_empty() {
            return Err(ComposeError("the directory gives the project no name: name it with -p".to_owned()));
        }
        self.scopes[0].variables.insert("COMPOSE_PROJECT_NAME".to_owned(), name.clone());
        Ok(name)
    }

    /// Parses files, each of which may have several documents.
    pub fn documents(
        &mut self,
        files: &[PathBuf],
        scope: usize,
        from: Option<&Position>,
    ) -> ComposeResult<Vec<ComposeItem>> {
        let mut documents = Vec::new();
        for path in files {
            let text = match self.options.overlay.clone().filter(|_| path == Path::new(OVERLAY_NAME)) {
                Some(overlay) => overlay,
                None => self.text(path, true, from)?.unwrap_or_default(),
            };
            let file = self.start_of(path, scope);
            for mut document in
                yaml::parse(&text, &file, &mut self.tally.allowance, &mut self.tally.warnings)?
            {
                if !matches!(document.content, ItemContent::Map(_)) {
                    return Err(document.expected("a map with the key services"));
                }
                name_keys(&mut document);
                documents.push(document);
            }
        }
        Ok(documents)
    }

    fn interpolate(&mut self, item: &mut ComposeItem) -> ComposeResult {
        if let ItemContent::Text(text) = &mut item.content
            && text.contains('$')
        {
            *text = self.tally.interpolate(text, &[&self.scopes[item.at.scope].variables], &item.at)?;
        }
        item.children_mut().into_iter().try_for_each(|child| self.interpolate(child))
    }

    fn convert(&mut self, item: &mut ComposeItem, shape: &KeyShape, directory: &Path) -> ComposeResult {
        let home = self.options.environment.get("HOME").map(String::as_str);
        FileConverter { directory, home, tally: &mut self.tally }.convert(item, shape)
    }

    /// Merges the documents of a project, which were read from `files`.
    pub fn assemble(&mut self, documents: Vec<ComposeItem>, files: &[PathBuf]) -> ComposeResult<ComposeItem> {
        let outer = self.including.len();
        self.including.extend_from_slice(files);
        let mut project = ComposeItem::default();
        for mut document in documents {
            let directory = self.scopes[document.at.scope].directory.clone();
            self.interpolate(&mut document)?;
            self.convert(&mut document, &PROJECT, &directory)?;
            document.take("version");
            for entry in document.take("include").iter().flat_map(ComposeItem::items) {
                let mut included = self.include(entry)?;
                included.at = document.at.clone();
                merge(&mut included, document, &PROJECT);
                document = included;
            }
            let extending = document
                .entries_of("services")
                .iter()
                .filter(|(_, service)| service.get("extends").is_some());
            let mut services = Vec::new();
            for (name, service) in extending {
                let mut chain = vec![(None, name.clone())];
                services.push((name.clone(), self.extend(service.clone(), &document, &mut chain)?));
            }
            if let Some(section) = document.get_mut("services") {
                section.entries_mut().extend(services);
            }
            merge(&mut project, document, &PROJECT);
        }
        self.including.truncate(outer);
        project.settle();
        Ok(project)
    }

    /// Reads an entry of `include` as a project of its own, and returns what it defines.
    fn include(&mut self, entry: &ComposeItem) -> ComposeResult<ComposeItem> {
        let paths =
            |key| entry.items_of(key).iter().filter_map(ComposeItem::text).map(|path| cleaned(path.as_ref()));
        let (files, env_files): (Vec<_>, Vec<_>) = (paths("path").collect(), paths("env_file").collect());
        let first = files.first().ok_or_else(|| entry.at.error("the key path is missing"))?;
        if let Some(file) = files.iter().find(|file| self.including.contains(file)) {
            return Err(entry.at.error(format_args!("{} includes itself", self.start_of(file, 0).file)));
        }
        if self.including.len() > NESTING_MAX {
            return Err(entry.at.error(format_args!("includes are nested more than {NESTING_MAX} deep")));
        }
        let directory = match entry.text_of("project_directory") {
            "" => first.parent().unwrap_or(first).to_owned(),
            given => cleaned(given.as_ref()),
        };
        let (scope, dot_env) = (self.scopes.len(), directory.join(".env"));
        let variables = self.scopes[entry.at.scope].variables.clone();
        self.tally
            .allowance
            .spend(variables.iter().map(|(name, value)| name.len() + value.len()).sum(), &entry.at)?;
        self.scopes.push(ProjectScope { directory, variables });
        if env_files.is_empty() {
            self.add_variables(scope, &[dot_env], false, Some(&entry.at))?;
        }
        self.add_variables(scope, &env_files, true, Some(&entry.at))?;
        let documents = self.documents(&files, scope, Some(&entry.at))?;
        let mut project = self.assemble(documents, &files)?;
        let is_imported = |key: &str| key == "services" || RESOURCES.contains(&key);
        project.entries_mut().retain(|key, section| is_imported(key) && !section.is_null());
        Ok(project)
    }

    /// Lays a service over the one that it extends. `chain` has the services on the way here, each with its file, unless
    /// that is `document`.
    fn extend(
        &mut self,
        mut service: ComposeItem,
        document: &ComposeItem,
        chain: &mut Vec<(Option<PathBuf>, String)>,
    ) -> ComposeResult<ComposeItem> {
        let Some(extends) = service.take("extends") else { return Ok(service) };
        check_complete(&extends, SERVICE.of_key("extends").unwrap_or(&KeyShape::Anything))?;
        let (name, at) = (extends.text_of("service"), &extends.at);
        let file = match extends.text_of("file") {
            "" => chain.last().and_then(|(file, _)| file.clone()),
            path => Some(cleaned(path.as_ref())),
        };
        let link = (file.clone(), name.to_owned());
        let is_cycle = chain.contains(&link);
        chain.push(link);
        if is_cycle {
            let names: Vec<_> = chain.iter().map(|(_, name)| name.as_str()).collect();
            return Err(at.error(format_args!("the services extend each other: {}", names.join(" -> "))));
        }
        if chain.len() > NESTING_MAX {
            return Err(at.error(format_args!("more than {NESTING_MAX} services extend one another")));
        }
        let source = match &file {
            Some(path) => self.extended_file(path, at)?,
            None => document,
        };
        let services = source.entries_of("services");
        let Some(mut base) = services.get(name).cloned() else {
            let (file, advice) = (&source.at.file, suggestion(name, services.keys().map(String::as_str)));
            return Err(at.error(format_args!("{file} has no service {:?}{advice}", excerpt(name))));
        };
        self.tally.allowance.spend(base.bytes(), at)?;
        if let Some(path) = &file {
            self.convert(&mut base, &SERVICE, path.parent().unwrap_or(path))?;
        }
        let mut base = self.extend(base, document, chain)?;
        base.settle();
        base.at = service.at.clone();
        merge(&mut base, service, &SERVICE);
        Ok(base)
    }

    fn extended_file(&mut self, path: &Path, from: &Position) -> ComposeResult<&ComposeItem> {
        let key = (from.scope, path.to_owned());
        if !self.extended.contains_key(&key) {
            let documents = self.documents(&[path.to_owned()], from.scope, Some(from))?;
            let mut file = self.start_of(path, from.scope).map([]);
            for mut document in documents {
                self.interpolate(&mut document)?;
                merge(&mut file, document, &KeyShape::Anything);
            }
            self.extended.insert(key.clone(), file);
        }
        Ok(&self.extended[&key])
    }
}

/// A directory counts as missing: `.env` is also what people call a virtual environment of Python.
fn is_missing(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::IsADirectory)
}

/// Returns the name that a project gets from a text, such as the name of its directory.
pub fn normalized_name(name: &str) -> String {
    let mut name = name.to_lowercase();
    name.retain(|c| c.is_ascii_alphanumeric() || c == '_' || c == '-');
    name.trim_start_matches(['_', '-']).to_owned()
}

/// Tells each value the keys that lead to it. Those of an alias are where it is used, while its line is that of the anchor.
fn name_keys(item: &mut ComposeItem) {
    let parent = &item.at.key;
    let name = |child: &mut ComposeItem, key: String| {
        child.at.key = excerpt(key.trim_start_matches('.')).into();
        name_keys(child);
    };
    match &mut item.content {
        ItemContent::List(items) => {
            items.iter_mut().enumerate().for_each(|(index, child)| name(child, format!("{parent}[{index}]")));
        }
        ItemContent::Map(entries) => {
            entries.iter_mut().for_each(|(key, child)| name(child, format!("{parent}.{key}")))
        }
        _ => {}
    }
}
