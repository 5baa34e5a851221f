//! Derives `crate::module::Type::function` from a source position, for `frame.rs`.
//!
//! Line tables name a function only `get`, and full debug information makes builds slow. The path
//! gives the module. If the file exists, its indentation gives the enclosing `impl`.

use crate::frame::CLOSURE;
use std::collections::HashMap;
use std::fs;
use std::path::Path;

/// Caches files by path. A file that cannot be read is empty.
#[derive(Default)]
pub(crate) struct Sources(HashMap<String, Vec<String>>);

impl Sources {
    fn lines(&mut self, path: &str) -> &[String] {
        self.0.entry(path.to_owned()).or_insert_with(|| {
            // Opening a FIFO would block.
            let text = Path::new(path).is_file().then(|| fs::read_to_string(path).ok()).flatten();
            text.unwrap_or_default().lines().map(str::to_owned).collect()
        })
    }

    /// Returns the module of a file by Cargo's conventions.
    pub(crate) fn module(&mut self, file: &str) -> String {
        let parts: Vec<&str> = file.trim_end_matches(".rs").split('/').collect();
        let folders = &parts[..parts.len() - 1];
        let is_target = |part: &&str| ["src", "tests", "examples", "benches"].contains(part);
        let (package, modules) = match folders.iter().rposition(is_target) {
            Some(at) if parts[at] != "src" => (None, &parts[at + 1..]),
            Some(at) if parts[at + 1] == "bin" => (None, &parts[at + 2..]),
            Some(at) => (Some(self.package(&parts[..at].join("/"))), &parts[at + 1..]),
            None => (None, &parts[folders.len()..]),
        };
        let modules = modules.iter().copied().filter(|part| !["lib", "main", "mod"].contains(part));
        let path: Vec<&str> = package.as_deref().into_iter().chain(modules).collect();
        path.join("::").replace('-', "_")
    }

    fn package(&mut self, folder: &str) -> String {
        let manifest = self.lines(&format!("{folder}/Cargo.toml"));
        let mut package = manifest.iter().skip_while(|line| line.trim() != "[package]");
        let name = package.find_map(|line| line.strip_prefix("name")?.split('"').nth(1));
        name.map(str::to_owned).unwrap_or_else(|| {
            match folder.rsplit('/').next().unwrap_or(folder) {
                name @ ("fiber" | "hook" | "iomanager") => format!("squall-{name}"),
                // A registry appends the version.
                name => {
                    let versioned = name.split_once('.').and_then(|(a, _)| a.rsplit_once('-'));
                    versioned.map_or(name, |(name, _)| name).to_owned()
                }
            }
        })
    }

    /// Returns the full name of `function`, which has code at `line` (from 1; 0 if unknown).
    pub(crate) fn qualify(&mut self, function: &str, file: &str, line: usize) -> String {
        let module = self.module(file);
        let lines = self.lines(file);
        let before = &lines[..line.min(lines.len())];
        let mut path = if function == CLOSURE {
            enclosing(before)
        } else {
            // The declaration is more reliable than the line, which an edit moves.
            let declares = |line: &String| item(line) == Some(("fn", function));
            let at = before.iter().rposition(declares).or_else(|| lines.iter().position(declares));
            let mut path = at.map(|at| enclosing(&lines[..=at])).unwrap_or_default();
            path.pop();
            path
        };
        path.insert(0, &module);
        path.push(function);
        path.retain(|segment| !segment.is_empty());
        path.join("::")
    }
}

/// Returns the names of the items that contain the last line, outermost first.
fn enclosing(lines: &[String]) -> Vec<&str> {
    let (mut names, mut limit) = (Vec::new(), usize::MAX);
    for line in lines.iter().rev() {
        let code = line.trim_start();
        let continues_header = code.starts_with([')', '>', '{']) || code.starts_with("where");
        let indent = line.len() - code.len();
        if indent < limit && !code.is_empty() && !continues_header {
            limit = indent;
            names.extend(item(code).map(|(_, name)| name));
        }
    }
    names.reverse();
    names
}

/// Returns the keyword and name of the item that a line begins. An `impl` has its type's name.
fn item(line: &str) -> Option<(&'static str, &str)> {
    let mut code = line.trim_start();
    let is_qualifier = |word: &str| {
        word.starts_with("pub(")
            || ["pub", "const", "async", "unsafe", "extern", "\"C\""].contains(&word)
    };
    while let Some((_, rest)) = code.split_once(' ').filter(|(word, _)| is_qualifier(word)) {
        code = rest;
    }
    let keyword = ["fn", "impl", "trait", "mod"].into_iter().find(|k| code.starts_with(k))?;
    let mut rest = Some(&code[keyword.len()..]).filter(|rest| rest.starts_with([' ', '<']))?;
    if keyword == "impl" {
        rest = after_parameters(rest);
        rest = rest.split_once(" for ").map_or(rest, |(_, name)| name);
    }
    let is_name = |word: &&str| {
        word.starts_with(|c: char| c.is_alphabetic() || c == '_') && !["mut", "dyn"].contains(word)
    };
    let path = rest.split(|c: char| !c.is_alphanumeric() && !"_:'".contains(c)).find(is_name)?;
    Some((keyword, path.trim_end_matches(':').rsplit(':').next()?))
}

/// Skips the `<…>` that follows `impl`.
fn after_parameters(text: &str) -> &str {
    let mut depth = 0;
    for (at, c) in text.char_indices() {
        match c {
            '<' => depth += 1,
            '>' if !text[..at].ends_with('-') => depth -= 1,
            _ if depth <= 0 => return &text[at..],
            _ => {}
        }
    }
    ""
}

#[cfg(test)]
mod tests {
    use super::*;

    const CODE: &str = "\
impl<K, F: Fn() -> Vec<K>> Tree<K, F>
where
    K: Ord,
{
    pub(crate) fn get(
        &self,
    ) -> u8 {
        fn helper() {
        }
        if true {
            self.map(|key| key)
        }
    }
}

unsafe impl<'a> io::Read for &'a mut wire::Stream {
    fn get(&self) {}
}

pub trait Codec: Sized {
    fn encode(&self) {}
}

pub fn free() {}
";

    #[test]
    fn function_is_named_after_its_impl() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let file = folder.path().join("src/store/mod.rs");
        fs::create_dir_all(folder.path().join("src/store")).expect("a temporary folder");
        fs::write(&file, CODE.replace('\n', "\r\n")).expect("a temporary file");
        fs::write(folder.path().join("Cargo.toml"), "[package]\nname = \"my-app\"\n")
            .expect("a temporary file");
        for (function, line, name) in [
            ("get", 11, "Tree::get"),
            ("get", 17, "Stream::get"),
            ("helper", 9, "Tree::get::helper"),
            (CLOSURE, 11, "Tree::get::{{closure}}"),
            ("encode", 0, "Codec::encode"),
            ("free", 999, "free"),
            ("derived", 3, "derived"),
        ] {
            let found = Sources::default().qualify(function, &file.to_string_lossy(), line);
            assert_eq!(found, format!("my_app::store::{name}"));
        }
    }

    #[test]
    fn module_follows_from_the_path() {
        for (file, module) in [
            ("/gone/src/raft/src/wal/mod.rs", "raft::wal"),
            ("/gone/registry/io-uring-0.7.1/src/lib.rs", "io_uring"),
            ("/gone/fiber/src/task.rs", "squall_fiber::task"),
            ("/gone/app/src/bin/my-tool/main.rs", "my_tool"),
            ("/gone/src/app/examples/echo.rs", "echo"),
            ("handle.rs", "handle"),
        ] {
            assert_eq!(Sources::default().module(file), module);
        }
    }
}
