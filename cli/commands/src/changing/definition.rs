//! A definition from a file, which keeps its source so that errors can name the file and the line.

use std::path::Path;

use anyhow::{Context, anyhow};
use client::{ClientError, ErrorResponse, StatusCode};
use serde_json::Value;
use spec::reader::{self, SourceNode};
use system::shell::quote;

use super::misspelt;
use crate::host::text_file;
use crate::lookups::jobs;

/// An app, a pod, a group, a job, or a list of them.
#[derive(Debug)]
pub struct SourcedDefinition {
    /// The file as it was named; `-` is standard input.
    pub file: String,
    /// The JSON for the masters.
    pub json: Value,
    source: SourceNode,
}

impl SourcedDefinition {
    /// Reads a file of any syntax that [`spec::reader`] knows.
    pub fn read(file: &str) -> anyhow::Result<Self> {
        let text = text_file::read(file).map_err(|error| match Path::new(file).is_dir() {
            true => {
                error.context(format!("{file} is a folder, which `clusterctl apply {}` takes", quote(file)))
            }
            false => error,
        })?;
        Self::new(reader::parse(&text, file).with_context(|| text_file::shown_name(file).to_owned())?, file)
    }

    /// Converts what was parsed from a file, unless it has a key twice.
    pub fn new(source: SourceNode, file: &str) -> anyhow::Result<Self> {
        let name = text_file::shown_name(file);
        source.check_unique_keys().with_context(|| name.to_owned())?;
        let json = reader::to_json(&source).with_context(|| name.to_owned())?;
        Ok(Self { file: file.to_owned(), json, source })
    }

    /// Returns the elements of a list, or else the definition itself.
    pub fn parts(&self) -> impl Iterator<Item = Self> {
        let values = self.json.as_array().map_or(std::slice::from_ref(&self.json), Vec::as_slice);
        let parts = values.iter().zip(self.source.parts());
        parts.map(|(json, source)| Self {
            file: self.file.clone(),
            json: json.clone(),
            source: source.clone(),
        })
    }

    /// Fails if a field is most likely misspelt.
    pub(crate) fn refuse_misspelt(&self) -> anyhow::Result<()> {
        self.parts().try_for_each(|part| {
            misspelt::refuse(&part.json).map_err(|error| anyhow!(part.place(&error.to_string())))
        })
    }

    /// Returns the file and the line where the definition begins.
    pub fn beginning(&self) -> String {
        self.at(Some(self.source.line))
    }

    /// Puts the file before an error, and the line if the error begins with the path of a field.
    pub fn place(&self, error: &str) -> String {
        let quoted = error.strip_prefix('"').and_then(|rest| rest.split_once('"'));
        let path = quoted.or_else(|| error.split_once(": ").filter(|_| error.starts_with('/')));
        let line = path.and_then(|(path, _)| self.source.line_of(path));
        match self.json["id"].as_str().filter(|_| jobs::is_job(&self.json)) {
            Some(id) => format!("{}: the job {id}: {error}", self.at(line)),
            None => format!("{}: {error}", self.at(line)),
        }
    }

    /// Returns the file and the line of an app or a group of this definition that an error mentions.
    pub(crate) fn mentioned_in(&self, error: &str) -> Option<String> {
        let words = error.split(|c: char| !c.is_alphanumeric() && !"/-._".contains(c));
        let mut ids = words.filter(|word| word.starts_with('/')).map(|id| id.trim_end_matches('.'));
        ids.find_map(|id| self.source.line_of_definition(id)).map(|line| self.at(Some(line)))
    }

    /// Adds files and lines to the masters' rejection of this definition. Other errors stay as they are.
    pub fn locate(&self, mut error: anyhow::Error) -> anyhow::Error {
        if let Some(ClientError::Refused(ErrorResponse { status, message, .. })) = error.downcast_mut()
            && matches!(*status, StatusCode::BAD_REQUEST | StatusCode::UNPROCESSABLE_ENTITY)
        {
            *message = message.lines().map(|line| self.place(line)).collect::<Vec<_>>().join("\n");
        }
        error
    }

    fn at(&self, line: Option<usize>) -> String {
        let name = text_file::shown_name(&self.file);
        line.map_or_else(|| name.to_owned(), |line| format!("{name}: line {line}"))
    }
}
