//! The installed files, and the agreement of header, symbols and manual pages.

use crate::prefix::Prefix;
use std::collections::{BTreeMap, BTreeSet};

/// Maps each `squall_` function in C declarations to its prototype, with single spaces.
fn prototypes(code: &str) -> BTreeMap<String, String> {
    let parse = |declaration: &str| {
        let prototype = Vec::from_iter(declaration.split_whitespace()).join(" ");
        let name = prototype.split_once('(')?.0.rsplit([' ', '*']).next()?.to_owned();
        name.starts_with("squall_").then_some((name, prototype))
    };
    code.split(';').filter_map(parse).collect()
}

fn declared(prefix: &Prefix) -> BTreeMap<String, String> {
    let functions = prototypes(&prefix.run("cc -E -P include/squall.h"));
    assert!(functions.len() > 30, "only {functions:?}");
    functions
}

#[test]
fn library_exports_the_header_and_the_hooks() {
    let Some(prefix) = Prefix::install(&["nm"]) else { return };
    let symbols = prefix.run("nm -D --defined-only lib/libsquall.so | cut -d' ' -f3");
    let mut symbols = BTreeSet::from_iter(symbols.lines());
    for (hook, _) in squall_hook::hooked_symbols() {
        assert!(symbols.contains(hook), "{hook} is not exported");
    }
    // Debuggers find the end of a fiber's stack by that name.
    symbols.retain(|name| name.starts_with("squall_") && *name != "squall_fiber_root");
    assert_eq!(Vec::from_iter(symbols), Vec::from_iter(declared(&prefix).into_keys()));
}

#[test]
fn manual_pages_match_the_header() {
    let Some(prefix) = Prefix::install(&["groff"]) else { return };
    let synopsis = |pages: &str| {
        prototypes(&prefix.run(&format!(r"sed -n '/^\.nf/,/^\.fi/{{/^\./!p}}' share/man/{pages}")))
    };
    let functions = declared(&prefix);
    assert_eq!(synopsis("*/*"), functions);
    for name in functions.keys() {
        assert!(synopsis(&format!("man3/{name}.3")).contains_key(name), "{name}");
    }
    for constant in prefix.run(r"grep -o 'SQUALL_[A-Z_]* ' include/squall.h").lines() {
        prefix.run(&format!("grep -rqw {constant} share/man"));
    }
    assert_eq!(
        prefix.run(r#"for p in "$CRATE"/man/*; do groff -man -Tutf8 -wall -z "$p"; done 2>&1"#),
        ""
    );
}

#[test]
fn test_programs_call_every_function() {
    let Some(prefix) = Prefix::install(&[]) else { return };
    let programs = prefix.run(r#"cat "$CRATE"/tests/programs/*"#);
    for name in declared(&prefix).keys() {
        assert!(programs.contains(&format!("{name}(")), "{name}");
    }
}

#[test]
fn staged_install_names_final_paths_and_uninstalls() {
    let Some(prefix) = Prefix::install(&["readelf"]) else { return };
    let install = r#"DESTDIR="$PREFIX/a stage" LIBDIR="$PREFIX/lib64" "$CRATE/install.sh""#;
    prefix.run(&format!(r#"{install} "$BUILT"; {install} "$BUILT"; test ! -e lib64"#));
    let staged = |script: &str| prefix.run(&format!(r#"cd "a stage$PREFIX/lib64"; {script}"#));
    assert!(staged("readelf -d libsquall.so").contains("soname: [libsquall.so.0]"));
    let query = |option| staged(&format!("PKG_CONFIG_PATH=pkgconfig pkg-config {option} squall"));
    assert_eq!(query("--modversion").trim(), env!("CARGO_PKG_VERSION"));
    assert_eq!(query("--libs").trim(), format!("-L{}/lib64 -lsquall", prefix.path().display()));
    assert_eq!(prefix.run(&format!("{install} --uninstall; find 'a stage' ! -type d")), "");
}

#[test]
fn cmake_finds_a_moved_tree_and_checks_the_version() {
    let Some(prefix) = Prefix::install(&["cmake", "make"]) else { return };
    let project = r#"cmake_minimum_required(VERSION 3.16)
        project(probe NONE)
        find_package(Squall ${WANTED} QUIET)
        if(Squall_FOUND)
          get_target_property(library Squall::squall IMPORTED_LOCATION)
          get_target_property(headers Squall::squall INTERFACE_INCLUDE_DIRECTORIES)
          if(EXISTS "${library}" AND EXISTS "${headers}/squall.h")
            message("complete ${Squall_VERSION}")
          endif()
        endif()"#;
    std::fs::write(prefix.path().join("CMakeLists.txt"), project).unwrap();
    prefix.run("mkdir 'a move'; mv lib include 'a move'");
    let version = env!("CARGO_PKG_VERSION");
    for (wanted, is_found) in [("", true), (version, true), ("99", false), ("0.0", false)] {
        let output = prefix.run(&format!(
            r#"cmake -S . -B b{wanted} -DWANTED={wanted} -DCMAKE_PREFIX_PATH="$PWD/a move" 2>&1"#
        ));
        assert_eq!(output.contains(&format!("complete {version}")), is_found, "{wanted}: {output}");
    }
}

#[test]
fn install_refuses_bad_arguments() {
    let Some(prefix) = Prefix::install(&[]) else { return };
    for (script, message) in [
        (r#""$CRATE/install.sh" absent.so"#, "cargo build"),
        (r#""$CRATE/install.sh" --prefix=here"#, "Environment"),
        (r#"PREFIX=here "$CRATE/install.sh" "$BUILT""#, "absolute"),
    ] {
        assert!(prefix.run(&format!("! {script} 2>&1")).contains(message), "{script}");
    }
}
