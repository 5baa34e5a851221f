//! The server's modules form no circle, and keep the order in ARCHITECTURE.md.
//!
//! The compiler orders crates, but not the modules of one crate. These tests read the paths in the
//! sources. Unit tests may use any module.

use proc_macro2::{Delimiter, Group, Spacing, TokenStream, TokenTree};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// A module or item, as the names from its crate's root.
type Names = Vec<String>;

/// The crates of the server, with their top-level modules. Each may use only those after it.
const LAYERS: [(&str, &[&str]); 3] = [
    (
        "kvserver/src",
        &[
            "compat",
            "supervisor",
            "recover",
            "archived",
            "scratch",
            "export",
            "backup",
            "cut",
            "cold_load",
            "script_stack",
            "node",
        ],
    ),
    (
        "kvserver/frontend/src",
        &[
            "compat",
            "server",
            "console",
            "serve",
            "local",
            "connection",
            "front_end",
            "settings",
            "shared",
            "clients",
            "cluster",
            "server_info",
            "topology",
            "unix_socket",
            "parser",
            "change_feed",
            "log_start",
            "trace_parent",
            "sync",
        ],
    ),
    (
        "kvserver/core/src",
        &["compat", "state_machine", "command", "store", "cross", "codec", "host"],
    ),
];

/// The modules of `kvserver/src/node/`. Each may use only those after it.
const NODE_PARTS: &str = "start service admin gateway directory partitions options upkeep routing \
    request remote shared context cluster replica bundler error marker notify oneshot parallel";

/// The modules of a crate and their imports, without tests.
#[derive(Default)]
struct Crate {
    modules: BTreeSet<Names>,
    /// By module: the paths that it names.
    imports: BTreeMap<Names, BTreeSet<Names>>,
}

impl Crate {
    fn read(folder: &str) -> Self {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join(folder);
        let mut found = Self::default();
        found.read_module(&folder, &[]);
        let imports = found.imports.values().flatten().count();
        assert!(imports > 100, "{}: too few imports", folder.display());
        found
    }

    fn read_module(&mut self, folder: &Path, module: &[String]) {
        let path = folder.join(module.join("/"));
        let files = [path.join("lib.rs"), path.join("mod.rs"), path.with_extension("rs")];
        let text = files.iter().find_map(|file| fs::read_to_string(file).ok());
        let text = text.unwrap_or_else(|| panic!("{} has no file", path.display()));
        for child in self.scan(text.parse().expect("a source has valid tokens"), module) {
            self.read_module(folder, &child);
        }
    }

    /// Records the imports in a module's code. Returns the modules that it declares in other files.
    fn scan(&mut self, code: TokenStream, module: &[String]) -> Vec<Names> {
        self.modules.insert(module.to_vec());
        let tokens = without_tests(code);
        let mut children = Vec::new();
        let mut rest = &tokens[..];
        while let [first, tail @ ..] = rest {
            rest = tail;
            match (first, tail) {
                (TokenTree::Ident(word), [TokenTree::Ident(name), body, tail @ ..])
                    if word == "mod" =>
                {
                    let child = [module, &[name.to_string()]].concat();
                    match body {
                        TokenTree::Group(body) => children.extend(self.scan(body.stream(), &child)),
                        _ => children.push(child),
                    }
                    rest = tail;
                }
                (TokenTree::Ident(word), _) if after_separator(tail).is_some() => {
                    let mut paths = Vec::new();
                    rest = take_path(tail, vec![word.to_string()], &mut paths);
                    let used = paths.iter().map(|path| resolve(module, path));
                    self.imports.entry(module.to_vec()).or_default().extend(used);
                }
                (TokenTree::Group(group), _) => children.extend(self.scan(group.stream(), module)),
                _ => {}
            }
        }
        children
    }

    /// Returns the innermost module on a path.
    fn module_of<'a>(&self, mut path: &'a [String]) -> &'a [String] {
        while !self.modules.contains(path) {
            path = &path[..path.len() - 1];
        }
        path
    }

    /// Follows a module's `use` of a name, such as a re-export in a `mod.rs`, to the definition.
    fn definition<'a>(&'a self, path: &'a [String]) -> &'a [String] {
        let module = self.module_of(path);
        let Some(name) = path.get(module.len()) else { return module };
        // The root re-exports the modules of `compat` by a glob.
        if module.is_empty()
            && let Some(released) = self.modules.get(&vec!["compat".to_owned(), name.clone()])
        {
            return released;
        }
        let mut imports = self.imports.get(module).into_iter().flatten();
        let re_export =
            imports.find(|used| used.last() == Some(name) && self.module_of(used) != module);
        re_export.map_or(module, |used| self.definition(used))
    }

    /// Returns which module uses which of its siblings. A module includes its children.
    fn arrows(&self) -> BTreeMap<String, BTreeSet<String>> {
        let mut arrows = BTreeMap::<_, BTreeSet<_>>::new();
        for (user, paths) in &self.imports {
            for used in paths.iter().map(|path| self.definition(path)) {
                let shared = user.iter().zip(used).take_while(|(a, b)| a == b).count();
                if let (Some(user), Some(used)) = (user.get(..=shared), used.get(..=shared)) {
                    arrows.entry(user.join("::")).or_default().insert(used.join("::"));
                }
            }
        }
        arrows
    }
}

/// Drops the items that follow `#[cfg(test)]`.
fn without_tests(code: TokenStream) -> Vec<TokenTree> {
    let mut kept = Vec::new();
    let mut tokens = code.into_iter();
    while let Some(token) = tokens.next() {
        let is_test = |group: &Group| group.to_string().replace(' ', "") == "[cfg(test)]";
        if matches!(&token, TokenTree::Group(group) if is_test(group)) {
            tokens.find(ends_item);
        } else {
            kept.push(token);
        }
    }
    kept
}

fn ends_item(token: &TokenTree) -> bool {
    match token {
        TokenTree::Group(group) => group.delimiter() == Delimiter::Brace,
        TokenTree::Punct(mark) => mark.as_char() == ';',
        _ => false,
    }
}

/// Returns what follows a `::` at the start.
fn after_separator(tokens: &[TokenTree]) -> Option<&[TokenTree]> {
    let [TokenTree::Punct(first), TokenTree::Punct(second), rest @ ..] = tokens else {
        return None;
    };
    let is_joint = first.spacing() == Spacing::Joint;
    (is_joint && first.as_char() == ':' && second.as_char() == ':').then_some(rest)
}

/// Reads the rest of a path that begins with `start`, and expands `{…}`. Returns what follows.
fn take_path<'a>(tokens: &'a [TokenTree], start: Names, paths: &mut Vec<Names>) -> &'a [TokenTree] {
    match after_separator(tokens) {
        Some([TokenTree::Ident(name), rest @ ..]) => {
            take_path(rest, [start, vec![name.to_string()]].concat(), paths)
        }
        Some([TokenTree::Group(list), rest @ ..]) => {
            let list: Vec<_> = list.stream().into_iter().collect();
            for branch in list.split(|token| token.to_string() == ",") {
                if let [name, tail @ ..] = branch {
                    take_path(tail, [&start[..], &[name.to_string()]].concat(), paths);
                }
            }
            rest
        }
        _ => {
            paths.push(start);
            tokens
        }
    }
}

/// Makes a path in a module absolute. A path into another crate stays within the module.
fn resolve(module: &[String], path: &[String]) -> Names {
    let mut names = module.to_vec();
    for name in path {
        match name.as_str() {
            "crate" => names.clear(),
            "super" => drop(names.pop()),
            "self" => {}
            _ => names.push(name.clone()),
        }
    }
    names
}

/// Returns the shortest chain of arrows from a module back to itself.
fn circle<'a>(arrows: &'a BTreeMap<String, BTreeSet<String>>, start: &'a str) -> Option<String> {
    let mut chains = std::collections::VecDeque::from([vec![start]]);
    let mut seen = BTreeSet::new();
    while let Some(chain) = chains.pop_front() {
        for next in arrows.get(chain[chain.len() - 1]).into_iter().flatten() {
            let chain = [&chain[..], &[next]].concat();
            if next == start {
                return Some(chain.join(" -> "));
            }
            if seen.insert(next) {
                chains.push_back(chain);
            }
        }
    }
    None
}

#[test]
fn no_import_runs_upward() {
    for (folder, order) in LAYERS {
        let layer = |module: &str| {
            let layer = order.iter().position(|name| *name == module);
            layer.unwrap_or_else(|| panic!("{folder}: add `{module}` here and to ARCHITECTURE.md"))
        };
        for (user, used) in Crate::read(folder).arrows() {
            for used in used.iter().filter(|used| !used.contains("::")) {
                assert!(layer(&user) < layer(used), "{folder}: `{user}` uses `{used}` above it");
            }
        }
    }
}

#[test]
fn no_part_of_the_node_uses_one_above_it() {
    let layer = |module: &str| {
        let layer = NODE_PARTS.split(' ').position(|part| module == format!("node::{part}"));
        layer.unwrap_or_else(|| panic!("add `{module}` here and to node/mod.rs"))
    };
    let mut arrows = Crate::read("kvserver/src").arrows();
    arrows.retain(|user, _| user.starts_with("node::") && user.matches("::").count() == 1);
    assert!(arrows.len() > 10, "too few parts: {arrows:?}");
    for (user, used) in arrows {
        for used in used {
            assert!(layer(&user) < layer(&used), "`{user}` uses `{used}` above it");
        }
    }
}

/// `squall-client` compiles these sources too, with a feature that the workspace never enables.
#[test]
fn kvctl_uses_the_server_only_in_its_main() {
    for (user, paths) in Crate::read("kvserver/src/bin/kvctl/cli").imports {
        let server = paths.iter().flatten().find(|name| name.starts_with("squall_kvserver"));
        assert_eq!(server, None, "`{}` must use the trait `Server`", user.join("::"));
    }
}

#[test]
fn no_module_is_in_a_circle_with_a_sibling() {
    let mut circles = Vec::new();
    for (folder, _) in LAYERS {
        let arrows = Crate::read(folder).arrows();
        // The table names the commands, and scripts and transactions look up commands in it.
        let modules = arrows.keys().filter(|module| !module.starts_with("command::"));
        circles.extend(modules.filter_map(|module| circle(&arrows, module)));
    }
    assert!(circles.is_empty(), "move what both need below them:\n{}", circles.join("\n"));
}

#[test]
fn a_circle_is_found_through_groups_and_re_exports() {
    let code = "
        mod a { use crate::{b::{Other, self}}; pub struct Item; }
        mod b { fn f(_: super::Item) {} pub struct Other; }
        mod c { use super::a; #[cfg(test)] mod tests { use crate::d; } }
        mod d { use crate::c; }
        pub use a::Item;";
    let mut found = Crate::default();
    found.scan(code.parse().unwrap(), &[]);
    let arrows = found.arrows();
    assert_eq!(circle(&arrows, "a").as_deref(), Some("a -> b -> a"));
    assert_eq!(circle(&arrows, "c"), None);
}
