//! What is wrong with a file. No problem may repeat a password, wherever the user has put it.

use std::fmt;
use std::path::Path;

use serde::Serialize;

use super::ConfigError;

/// A file with more is no configuration. All of `redis.conf` stays below.
const ERRORS_MAX: usize = 500;
/// Begins a private key that a user has pasted in place of its path.
pub(super) const PEM_START: &str = "-----BEGIN";

/// An error or a warning about a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Problem {
    /// From 1.
    pub line: Option<usize>,
    /// As the file spells it.
    pub key: Option<String>,
    /// Includes the remedy.
    pub message: String,
}

impl Problem {
    /// Creates a problem of the whole file.
    pub fn of_file(message: impl Into<String>) -> Self {
        Self { line: None, key: None, message: message.into() }
    }

    pub(super) fn of_line(line: usize, message: impl Into<String>) -> Self {
        Self { line: Some(line), ..Self::of_file(message) }
    }

    /// Returns a key that sorts by line, with the problems of the whole file last.
    pub fn position(&self) -> usize {
        self.line.unwrap_or(usize::MAX)
    }

    /// Formats it as `FILE:LINE: KEY: MESSAGE`.
    pub fn in_file(&self, path: &Path) -> impl fmt::Display + use<> {
        self.clone().into_error(path)
    }

    pub(super) fn into_error(self, path: &Path) -> ConfigError {
        let Self { line, key, message } = self;
        ConfigError::Invalid { path: path.to_owned(), line, key, problem: message }
    }
}

/// All problems of a file.
#[derive(Default)]
pub(super) struct Problems {
    pub errors: Vec<Problem>,
    pub warnings: Vec<Problem>,
}

impl Problems {
    /// Adds an error, unless its setting has one: the second would only follow from the first.
    pub fn add(&mut self, error: Problem) {
        let is_same = |known: &Problem| known.line == error.line && known.key == error.key;
        if self.errors.len() < ERRORS_MAX && !self.errors.iter().any(is_same) {
            self.errors.push(error);
        }
    }

    /// Returns the value of `result`, or adds its error.
    pub fn keep<T>(&mut self, result: Result<T, Problem>) -> Option<T> {
        result.map_err(|error| self.add(error)).ok()
    }

    pub fn has_error_on(&self, line: usize) -> bool {
        self.errors.iter().any(|error| error.line == Some(line))
    }
}

/// Removes `value` and its quoted parts from `message`, if it may contain a password: as a URL
/// does, or a line that has swallowed the next one.
pub(super) fn without_secret(message: String, value: &str) -> String {
    let may_be_secret = value.contains(|c: char| c.is_control() || "=@".contains(c))
        || value.to_lowercase().contains("pass")
        || value.contains(PEM_START);
    if !may_be_secret {
        return message;
    }
    let message = message.replace(value, "…");
    let hide = |(index, part)| if index % 2 == 1 && value.contains(part) { "…" } else { part };
    message.split('`').enumerate().map(hide).collect::<Vec<&str>>().join("`")
}
