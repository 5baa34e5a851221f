//! The invariants of ARCHITECTURE.md that are visible in the sources.
//!
//! Each check fails if it scanned too little, so that a moved folder cannot disable it.

use proc_macro2::{TokenStream, TokenTree};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// What a server in blocking style is made of.
const SERVER: [&str; 6] =
    ["rpc", "raft", "kvserver", "kvserver/archive", "kvserver/client", "kvserver/frontend"];
/// Where `unsafe` may be written.
const RUNTIME: [&str; 3] = ["fiber", "iomanager", "hook"];
/// What rpc, raft and kvserver may neither name in their code nor depend on, directly or through
/// others.
const EVENT_LOOPS: [&str; 12] = [
    "mio",
    "epoll",
    "polling",
    "io_uring",
    "tokio",
    "async_std",
    "async_io",
    "smol",
    "futures",
    "futures_util",
    "libuv",
    "squall_iomanager",
];
/// The forms in which asynchronous code begins and waits.
const ASYNC: [&str; 5] = ["async fn", "async move", "async {", "async |", ".await"];

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The Rust sources under a folder of the repository, with their code.
fn sources(folder: &str) -> Vec<(PathBuf, String)> {
    fn collect(folder: &Path, found: &mut Vec<PathBuf>) {
        for entry in
            fs::read_dir(folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display()))
        {
            let path = entry.expect("a folder can be listed").path();
            if path.is_dir() {
                collect(&path, found);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                found.push(path);
            }
        }
    }
    let mut found = Vec::new();
    collect(&root().join(folder), &mut found);
    found.sort();
    found.into_iter().map(|path| (path.clone(), code(&read(&path)))).collect()
}

/// The text without its line comments. A `//` that follows a colon is taken for a part of an
/// address in a string.
fn code(text: &str) -> String {
    let without_comment = |line: &str| {
        let comment =
            line.match_indices("//").map(|(at, _)| at).find(|at| !line[..*at].ends_with(':'));
        line[..comment.unwrap_or(line.len())].to_owned()
    };
    text.lines().map(without_comment).collect::<Vec<_>>().join("\n")
}

fn words(code: &str) -> BTreeSet<&str> {
    code.split(|c: char| !c.is_alphanumeric() && c != '_').collect()
}

/// Says what was scanned, and that it was not nothing.
fn report(what: &str, scanned: &[(PathBuf, String)], at_least: usize) {
    let lines: usize = scanned.iter().map(|(_, code)| code.lines().count()).sum();
    println!("{what}: {} files, {lines} lines", scanned.len());
    for (path, _) in scanned {
        println!("  {}", path.strip_prefix(root()).unwrap_or(path).display());
    }
    assert!(
        scanned.len() >= at_least,
        "{what}: only {} files, is the folder still there?",
        scanned.len()
    );
    assert!(lines > 100, "{what}: only {lines} lines");
}

#[test]
fn the_server_is_plain_blocking_rust() {
    for folder in SERVER {
        let scanned = sources(folder);
        report(folder, &scanned, 3);
        for (path, code) in &scanned {
            // A test gives strace the kernel's name of a ring, which is no use of one.
            let code = &code.replace("\"anon_inode:[io_uring]\"", "");
            let words = words(code);
            for banned in EVENT_LOOPS {
                assert!(!words.contains(banned), "{}: `{banned}`", path.display());
            }
            for banned in ASYNC {
                assert!(!code.contains(banned), "{}: `{banned}`", path.display());
            }
        }
    }
}

/// The names under the `[…dependencies]` headings of a manifest, with underscores.
fn dependencies(manifest: &str) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    let mut in_dependencies = false;
    for line in manifest.lines().map(str::trim) {
        if let Some(heading) = line.strip_prefix('[') {
            in_dependencies = heading.trim_end_matches(']').ends_with("dependencies");
        } else if in_dependencies && !line.starts_with('#') {
            let name: String = line
                .chars()
                .take_while(|c| c.is_alphanumeric() || *c == '-' || *c == '_')
                .collect();
            if !name.is_empty() {
                names.insert(name.replace('-', "_"));
            }
        }
    }
    names
}

#[test]
fn the_servers_manifests_name_no_event_loop() {
    for folder in SERVER {
        let names = dependencies(&read(&root().join(folder).join("Cargo.toml")));
        println!("{folder}: {names:?}");
        assert!(names.contains("log"), "{folder}: is this still how dependencies are written?");
        for banned in EVENT_LOOPS {
            assert!(!names.contains(banned), "{folder} depends on {banned}");
        }
    }
}

/// Package name to the names that it depends on, from Cargo.lock.
fn locked() -> BTreeMap<String, BTreeSet<String>> {
    let mut packages: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for package in read(&root().join("Cargo.lock")).split("[[package]]").skip(1) {
        let name = package
            .lines()
            .find_map(|line| line.strip_prefix("name = "))
            .map(|name| name.trim_matches('"').replace('-', "_"))
            .expect("a locked package has a name");
        // One a line, `"name",` or `"name version",`. Versions of one package are taken together.
        let uses = package
            .split_once("dependencies = [")
            .map_or("", |(_, list)| list.split(']').next().unwrap_or(""))
            .lines()
            .filter_map(|line| line.trim().strip_prefix('"'))
            .filter_map(|line| line.split(['"', ' ']).next())
            .map(|name| name.replace('-', "_"));
        packages.entry(name).or_default().extend(uses);
    }
    packages
}

#[test]
fn nothing_below_the_server_brings_an_event_loop_along() {
    let packages = locked();
    assert!(
        packages["squall_iomanager"].contains("mio"),
        "is this still how Cargo.lock is written?"
    );
    // The runtime is what hides the event loop, so what it uses does not count.
    let runtime = RUNTIME.map(|folder| format!("squall_{folder}"));
    let mut queue: Vec<&str> = vec!["squall_rpc", "squall_raft", "squall_kvserver"];
    // Cargo.lock also lists dev-dependencies. This one has no code, and only selects features.
    let mut seen = BTreeSet::from(["squall_features"]);
    while let Some(name) = queue.pop() {
        if runtime.iter().any(|part| part == name) || !seen.insert(name) {
            continue;
        }
        assert!(!EVENT_LOOPS.contains(&name), "the server depends on {name}");
        queue.extend(packages[name].iter().map(String::as_str));
    }
    println!("{} packages: {seen:?}", seen.len());
    assert!(seen.len() > 20, "only {} packages", seen.len());
}

/// The tokens of a source with the brackets of its groups. A path separator is one token.
fn tokens(source: &str) -> Vec<String> {
    fn flatten(stream: TokenStream, all: &mut Vec<String>) {
        let mut joins = false;
        for tree in stream {
            match &tree {
                TokenTree::Group(group) => {
                    all.push("{".into());
                    flatten(group.stream(), all);
                    all.push("}".into());
                }
                // A lifetime is one token too.
                _ if joins => *all.last_mut().unwrap() += &tree.to_string(),
                _ => all.push(tree.to_string()),
            }
            joins = !joins
                && matches!(&tree, TokenTree::Punct(sign) if "':".contains(sign.as_char())
                    && sign.spacing() == proc_macro2::Spacing::Joint);
        }
    }
    let mut all = Vec::new();
    flatten(source.parse().expect("it is Rust"), &mut all);
    all
}

/// Without std the core has no clock, I/O or thread, unless a dependency brings one.
#[test]
fn the_core_of_raft_has_no_std() {
    assert!(read(&root().join("raft/core/src/lib.rs")).contains("\n#![no_std]\n"));
    let manifest = read(&root().join("raft/core/Cargo.toml"));
    let shipped = manifest.split("[dev-dependencies]").next().unwrap();
    assert_eq!(Vec::from_iter(dependencies(shipped)), ["bytes", "thiserror"]);
}

#[test]
fn the_balancer_has_no_std() {
    assert!(read(&root().join("kvserver/balancer/src/lib.rs")).contains("\n#![no_std]\n"));
    assert!(!read(&root().join("kvserver/balancer/Cargo.toml")).contains("dependencies"));
}

#[test]
fn the_client_does_not_depend_on_the_server() {
    let used = &locked()["squall_client"];
    assert!(used.contains("squall_rpc"));
    assert!(!used.contains("squall_kvserver") && !used.contains("squall_script"), "{used:?}");
}

/// The members of the workspace by their folders; the root package is `.`.
fn members() -> Vec<String> {
    let manifest = read(&root().join("Cargo.toml"));
    let list = manifest.split_once("members = [").expect("a workspace").1;
    list.split(']')
        .next()
        .unwrap_or("")
        .trim()
        .trim_end_matches(',')
        .split(',')
        .map(|member| member.trim().trim_matches('"').to_owned())
        .collect()
}

/// The folder of the repository that a member is in.
fn top_folder(member: &str) -> &str {
    member.split('/').next().unwrap_or(member)
}

/// Whether the keyword occurs, also inside macros. Strings and comments do not count.
fn has_unsafe(source: &str) -> bool {
    fn is_in(stream: TokenStream) -> bool {
        stream.into_iter().any(|tree| match tree {
            TokenTree::Ident(word) => word == "unsafe",
            TokenTree::Group(group) => is_in(group.stream()),
            TokenTree::Punct(_) | TokenTree::Literal(_) => false,
        })
    }
    is_in(source.parse().expect("the sources are Rust"))
}

#[test]
fn unsafe_is_written_in_the_runtime_only() {
    let members = members();
    println!("members: {members:?}");
    assert!(RUNTIME.iter().all(|folder| members.iter().any(|member| member == folder)));
    let outside: Vec<_> =
        members.iter().filter(|member| !RUNTIME.contains(&top_folder(member))).collect();
    assert!(outside.len() >= 6, "only {outside:?}");
    for member in outside {
        let scanned = sources(&format!("{member}/src"));
        println!("{member}: {} files", scanned.len());
        assert!(!scanned.is_empty(), "{member} has no sources");
        for (path, _) in &scanned {
            assert!(!has_unsafe(&read(path)), "{}: `unsafe`", path.display());
        }
        // The compiler holds them to it, whatever macros may expand to.
        let library = root().join(member).join("src/lib.rs");
        let binaries = scanned.iter().filter(|(path, _)| {
            path.file_name().is_some_and(|name| name == "main.rs")
                || path.parent().is_some_and(|folder| folder.ends_with("bin"))
        });
        let roots: Vec<_> =
            binaries.map(|(path, _)| path).chain(library.is_file().then_some(&library)).collect();
        assert!(!roots.is_empty(), "{member} has neither a library nor a program");
        for path in roots {
            assert!(
                read(path).contains("\n#![forbid(unsafe_code)]\n"),
                "{} does not forbid it",
                path.display()
            );
        }
    }
}

/// Types that share state between tasks.
const SHARING: [&str; 12] = [
    "Mutex",
    "RwLock",
    "Condvar",
    "RefCell",
    "UnsafeCell",
    "AtomicBool",
    "AtomicU32",
    "AtomicU64",
    "AtomicUsize",
    "OnceLock",
    "LazyLock",
    "thread_local",
];

/// Invariant 5: one state, one owner. No second task can reach the applier's state.
#[test]
fn the_replicated_state_has_one_owner() {
    let mut scanned = sources("kvserver/core/src/store");
    for folder in ["kvserver/core/src/state_machine", "kvserver/core/src/command"] {
        scanned.extend(sources(folder));
    }
    // None holds replicated state: a counter with one user, the handover of an index that a thread
    // builds from a view, the place of a value on disk, copies of such values, and parts of tests.
    let exceptions = [
        "store/counter.rs",
        "store/index/mod.rs",
        "store/record/saved.rs",
        "store/record/file.rs",
        "state_machine/tests/scripts.rs",
        "command/tests/tier.rs",
    ];
    scanned.retain(|(path, _)| !exceptions.iter().any(|file| path.ends_with(file)));
    report("the replicated state", &scanned, 8);
    for (path, code) in &scanned {
        for banned in SHARING {
            assert!(!words(code).contains(banned), "{}: `{banned}`", path.display());
        }
    }
}

/// The statics of the server, each known to be constant. A type's name does not tell whether it can
/// change, so a new static needs a line here.
const CONSTANT_STATICS: &[&str] = &[
    "COMMANDS:&{Spec}",
    "CRC16:crc::Crc<u16,crc::Table<16>>",
    "INDEX:Index",
    "INTERNAL:&{Spec}",
    "INVALID:Spec",
    "NO_STRING:Bytes",
    "NUMBERS:&{Number}",
    "ZEROES:Zeroes",
    // The planted bug of a test build, read once from the environment.
    "CHOSEN:std::sync::LazyLock<Option<Bug>>",
];

/// The name and type of every other static, also inside functions and macros.
fn mutable_statics(source: &str) -> Vec<String> {
    let declaration = |rest: &[String]| {
        rest.iter().take_while(|token| *token != "=").cloned().collect::<String>()
    };
    let tokens = tokens(source);
    let all = tokens.split(|token| token == "static").skip(1).map(declaration);
    all.filter(|found| !CONSTANT_STATICS.contains(&found.as_str())).collect()
}

/// Invariant 3: no global mutable state above the hooks.
#[test]
fn the_server_keeps_no_global_state() {
    for folder in SERVER {
        let scanned = sources(&format!("{folder}/src"));
        report(folder, &scanned, 3);
        for (path, _) in &scanned {
            assert_eq!(mutable_statics(&read(path)), [""; 0], "{}", path.display());
        }
    }
}

#[test]
fn the_checks_would_notice() {
    assert_eq!(
        mutable_statics("fn f(_: &'static str) { static\nNEXT: Counter = NEW; }"),
        ["NEXT:Counter"]
    );
    assert_eq!(mutable_statics("thread_local! { static A: u8 = 0 }"), ["A:u8"]);
    let notices = |text: &str, word| words(&code(text)).contains(word);
    assert!(notices("use mio::Poll;", "mio"));
    assert!(has_unsafe("fn f() { g(\"//\", '\"', m![unsafe { y }]) }"));
    assert!(!notices("// tokio would do\nlet minor = 1;", "tokio"));
    assert!(!has_unsafe("#![forbid(unsafe_code)] const WORD: &str = \"unsafe\"; // unsafe"));
    assert!(notices("let url = \"http://x\"; polling::Poller::new();", "polling"));
    assert!(ASYNC.iter().any(|form| "pub async fn serve() {".contains(form)));
    assert!(dependencies("[dev-dependencies]\nasync-std.workspace = true").contains("async_std"));
    assert!(dependencies("[package]\nname = \"tokio\"").is_empty());
}
