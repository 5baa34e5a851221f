//! The commands that only read the catalog.

use bytes::Bytes;
use squall_resp::{Frame, error, glob};

use crate::catalog::Library;
use crate::{Catalog, dump, is, one_line};

impl Catalog {
    /// Runs `SCRIPT EXISTS` or `FUNCTION LIST|DUMP|STATS`. `arguments` is the whole command.
    pub fn query(&self, arguments: &[Bytes]) -> Frame {
        match arguments {
            [_, name, shas @ ..] if is(name, "exists") => {
                Frame::array(shas.iter().map(|sha| self.scripts.get(sha).is_some()))
            }
            [_, name, options @ ..] if is(name, "list") => self.list(options),
            [_, name] if is(name, "dump") => dump::encode(
                self.libraries.by_name.values().map(|library| &library.source.text[..]),
            )
            .into(),
            [_, name] if is(name, "stats") => {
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
            _ => Frame::error("ERR syntax error"),
        }
    }

    fn list(&self, mut options: &[Bytes]) -> Frame {
        let (mut with_code, mut pattern) = (false, None);
        while let Some(option) = options.split_off_first() {
            if !with_code && is(option, "withcode") {
                with_code = true;
            } else if pattern.is_none() && is(option, "libraryname") {
                let Some(given) = options.split_off_first() else {
                    return Frame::error("ERR library name argument was not given");
                };
                pattern = Some(given.to_ascii_lowercase());
            } else {
                return error!("ERR Unknown argument {}", one_line(option));
            }
        }
        let pattern = pattern.as_deref().unwrap_or(b"*");
        let libraries = self.libraries.by_name.values();
        let chosen = libraries
            .filter(|library| glob::matches(pattern, library.name.to_ascii_lowercase().as_bytes()));
        Frame::array(chosen.map(|library| describe(library, with_code)))
    }
}

fn describe(library: &Library, with_code: bool) -> Frame {
    let functions = library.functions.iter().map(|function| {
        Frame::fields([
            ("name", Frame::bulk(&function.name)),
            ("description", function.description.as_deref().into()),
            ("flags", Frame::Set(function.flags.names().map(Frame::status).collect())),
        ])
    });
    let fields = [
        ("library_name", Frame::bulk(&library.name)),
        ("engine", "LUA".into()),
        ("functions", Frame::array(functions)),
    ];
    let code = with_code.then(|| ("library_code", library.source.text.clone().into()));
    Frame::fields(fields.into_iter().chain(code))
}
