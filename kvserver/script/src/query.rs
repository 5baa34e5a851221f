//! The commands that only read the catalog.

use bytes::Bytes;
use squall_resp::{Frame, error, glob};

use crate::catalog::{FunctionInfo, Library};
use crate::{Catalog, Outcome, dump, is_keyword, one_line};

impl Catalog {
    /// Runs `SCRIPT EXISTS` or `FUNCTION LIST|DUMP|STATS`. `arguments` is the whole command.
    pub fn query(&self, arguments: &[Bytes]) -> Frame {
        match arguments {
            [_, name, shas @ ..] if is_keyword(name, "exists") => {
                Frame::array(shas.iter().map(|sha| self.scripts.get(sha).is_some()))
            }
            [_, name, sha] if is_keyword(name, "show") => match self.scripts.get(sha) {
                Some(script) => script.source.text.clone().into(),
                None => Frame::error("NOSCRIPT No matching script."),
            },
            [_, name, options @ ..] if is_keyword(name, "list") => self.list(options),
            [_, name] if is_keyword(name, "dump") => {
                let sources = self.libraries.iter().map(|library| &library.source.text[..]);
                dump::encode(sources).into()
            }
            [_, name] if is_keyword(name, "stats") => self.function_stats(),
            _ => Frame::error("ERR syntax error"),
        }
    }

    fn list(&self, options: &[Bytes]) -> Frame {
        let options = match ListOptions::parse(options) {
            Ok(options) => options,
            Err(reply) => return reply,
        };
        let chosen = self.libraries.iter().filter(|library| options.selects(library));
        Frame::array(chosen.map(|library| describe_library(library, &options)))
    }

    fn function_stats(&self) -> Frame {
        let stats = self.stats();
        let counts = Frame::fields([
            ("libraries_count", stats.libraries.into()),
            ("functions_count", stats.functions.into()),
        ]);
        Frame::fields([
            ("running_script", Frame::Nil),
            ("engines", Frame::fields([("LUA", counts)])),
        ])
    }
}

/// The options of `FUNCTION LIST`.
#[derive(Default)]
struct ListOptions {
    with_code: bool,
    /// In lower case.
    pattern: Option<Vec<u8>>,
}

impl ListOptions {
    /// A repeated option counts as unknown.
    fn parse(mut words: &[Bytes]) -> Outcome<Self> {
        let mut options = Self::default();
        while let Some(word) = words.split_off_first() {
            if !options.with_code && is_keyword(word, "withcode") {
                options.with_code = true;
            } else if options.pattern.is_none() && is_keyword(word, "libraryname") {
                let Some(pattern) = words.split_off_first() else {
                    return Err(Frame::error("ERR library name argument was not given"));
                };
                options.pattern = Some(pattern.to_ascii_lowercase());
            } else {
                return Err(error!("ERR Unknown argument {}", one_line(word)));
            }
        }
        Ok(options)
    }

    fn selects(&self, library: &Library) -> bool {
        let pattern = self.pattern.as_deref().unwrap_or(b"*");
        glob::matches(pattern, library.name.to_ascii_lowercase().as_bytes())
    }
}

fn describe_library(library: &Library, options: &ListOptions) -> Frame {
    let mut fields = vec![
        ("library_name", Frame::bulk(&library.name)),
        ("engine", "LUA".into()),
        ("functions", Frame::array(library.functions.iter().map(describe_function))),
    ];
    if options.with_code {
        fields.push(("library_code", library.source.text.clone().into()));
    }
    Frame::fields(fields)
}

fn describe_function(function: &FunctionInfo) -> Frame {
    Frame::fields([
        ("name", Frame::bulk(&function.name)),
        ("description", function.description.as_deref().into()),
        ("flags", Frame::Set(function.flags.names().map(Frame::status).collect())),
    ])
}
