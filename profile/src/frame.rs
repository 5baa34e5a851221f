//! One function on a stack: its name, and whether it belongs to the program, runtime or kernel.
//!
//! `stacks.rs` and `perf/` describe a frame as their input has it. This file gives all the same
//! form, `crate::module::Type::function`, so that graphs from different samplers look alike.

use crate::source::Sources;
use std::fmt;

/// The owner of a frame, which selects its colour.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Kind {
    /// The root of a stack: a fiber, a thread or the scheduler.
    Fiber,
    /// The program and its dependencies.
    Program,
    /// Squall's scheduler and hooks, std and libc.
    Runtime,
    /// Linux; only perf sees it.
    Kernel,
    /// What a fiber waits for, such as `[futex]`.
    Wait,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Kind::Fiber => "fiber",
            Kind::Program => "program",
            Kind::Runtime => "runtime",
            Kind::Kernel => "kernel",
            Kind::Wait => "wait",
        })
    }
}

/// Ends a kernel frame in folded stacks, by the convention of FlameGraph.
pub(crate) const KERNEL_MARK: &str = "_[k]";
/// Ends an inlined frame, by the same convention.
const INLINED_MARK: &str = "_[i]";
/// Ends a frame of the runtime. The name alone does not show that `recv` is a hook.
const RUNTIME_MARK: &str = "_[r]";

/// The name of an address without a symbol.
pub(crate) const UNKNOWN: &str = "[unknown]";
/// The function at the bottom of every fiber's stack.
pub(crate) const FIBER_ROOT: &str = "squall_fiber_root";
pub(crate) const CLOSURE: &str = "{{closure}}";

const RUNTIME_CRATES: &str = "std core alloc hashbrown __rustc \
    squall squall_fiber squall_iomanager squall_hook squall_hook_world squall_preload squall_c \
    squall_fiberize squall_fiberize_hooks allocator_api2 corosensei io_uring libc mio rustix";
const RUNTIME_LIBRARIES: &str = "libc.so libc- libm.so libpthread libgcc_s libstdc++ ld-linux \
    [vdso] linux-vdso libsquall libfiberize";
/// With its debug information installed, glibc's frames have a source file instead of a library.
const LIBC_FOLDERS: &str = "/glibc /sysdeps/ ./csu/ ./elf/ ./libio/ ./malloc/ ./nptl/ \
    ./stdio-common/ ./stdlib/ ./string/";
/// Functions that stacks without sources name without a crate.
const RUNTIME_SYMBOLS: &str = "squall_fiber_root __rust_ __rdl_ __libc_ _start start_thread \
    stack_init_trampoline __GI_";
/// What fibers wait for. Brackets alone do not show a wait: `[app]` is unknown code in that file.
const WAITS: &str = "ready sleeps parked join read write poll futex blocking-pool lock condvar \
    semaphore barrier wait-group once send receive select";

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Frame {
    pub(crate) name: String,
    pub(crate) kind: Kind,
}

impl Frame {
    pub(crate) fn new(name: impl Into<String>, kind: Kind) -> Self {
        Self { name: name.into(), kind }
    }

    /// Returns `Type::function` or `module::function`, and `function::{closure}` for a closure.
    pub(crate) fn label(&self) -> String {
        if self.kind == Kind::Fiber {
            return self.name.clone();
        }
        let start = self.name.rmatch_indices("::").nth(1).map_or(0, |(at, _)| at + 2);
        self.name[start..].replace(CLOSURE, "{closure}")
    }

    /// Returns the name; for a closure, that of the function which contains it.
    pub(crate) fn function(&self) -> &str {
        self.name.strip_suffix(CLOSURE).map_or(&self.name, |name| name.trim_end_matches(':'))
    }
}

/// Writes the frame as an element of a folded stack.
impl fmt::Display for Frame {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)?;
        f.write_str(match self.kind {
            Kind::Kernel => KERNEL_MARK,
            Kind::Runtime => RUNTIME_MARK,
            Kind::Fiber | Kind::Program | Kind::Wait => "",
        })
    }
}

/// Where the code of a frame comes from.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Origin<'a> {
    /// The line is 0 if the compiler has merged several.
    Source {
        file: &'a str,
        line: usize,
    },
    /// The path of an executable or shared library.
    Library(&'a str),
    Unknown,
}

/// A frame before `stacks.rs` folds it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Call {
    pub(crate) frame: Frame,
    pub(crate) is_inlined: bool,
}

impl Call {
    pub(crate) fn of_kind(name: &str, kind: Kind) -> Self {
        Self { frame: Frame::new(name, kind), is_inlined: false }
    }

    /// Names and classifies a function in user space.
    pub(crate) fn new(name: &str, origin: Origin, is_inlined: bool, sources: &mut Sources) -> Self {
        // The module is private, and would give the label `functions::sleep`.
        let mut name = plain(name).replace("std::thread::functions::", "std::thread::");
        let mut is_runtime = is_runtime_name(&name);
        match origin {
            Origin::Source { file, line } if file.ends_with(".rs") => {
                let module = sources.module(file);
                // The hooks have C names, and the directories of std have many names.
                is_runtime |= is_runtime_name(&module) || is_std(file);
                if !name.contains("::") && name != FIBER_ROOT {
                    name = sources.qualify(&name, file, line);
                }
            }
            Origin::Library(path) => {
                let file = path.rsplit('/').next().unwrap_or(path);
                is_runtime |= starts_with_any(file, RUNTIME_LIBRARIES);
                if name == UNKNOWN && path != UNKNOWN {
                    name = format!("[{}]", file.trim_matches(['[', ']']));
                }
            }
            Origin::Source { file, .. } => {
                is_runtime |= LIBC_FOLDERS.split(' ').any(|folder| file.contains(folder));
            }
            Origin::Unknown => {}
        }
        let name = merged_name(&name).unwrap_or(name);
        let kind = if is_runtime { Kind::Runtime } else { Kind::Program };
        Self { frame: Frame::new(name, kind), is_inlined }
    }

    /// Parses an element of a folded stack: a name, then perhaps ` (ORIGIN)`, then perhaps a mark.
    pub(crate) fn parse(text: &str, sources: &mut Sources) -> Self {
        if let Some(name) = text.strip_suffix(KERNEL_MARK) {
            return Self::of_kind(name, Kind::Kernel);
        }
        if let Some(name) = text.strip_suffix(RUNTIME_MARK) {
            return Self::of_kind(name, Kind::Runtime);
        }
        let bracketed = text.strip_prefix('[').and_then(|text| text.strip_suffix(']'));
        if WAITS.split(' ').any(|wait| Some(wait) == bracketed) {
            return Self::of_kind(text, Kind::Wait);
        }
        let inlined = text.strip_suffix(INLINED_MARK);
        let text = inlined.unwrap_or(text);
        let (name, origin) = split_origin(text).unwrap_or((text, Origin::Unknown));
        Self::new(name, origin, inlined.is_some(), sources)
    }
}

fn split_origin(text: &str) -> Option<(&str, Origin<'_>)> {
    let text = text.strip_suffix(')')?;
    // Types and paths can both contain parentheses.
    let start = text.rfind(" (/").or_else(|| text.rfind(" ("))?;
    let (name, place) = (&text[..start], &text[start + 2..]);
    let source = place.rsplit_once(':').and_then(|(file, line)| Some((file, line.parse().ok()?)));
    match source {
        Some((file, line)) => Some((name, Origin::Source { file, line })),
        // `Profile::folded` adds the file to a closure.
        None if place.ends_with(".rs") => Some((name, Origin::Source { file: place, line: 0 })),
        None => place.contains(['/', '.']).then_some((name, Origin::Library(place))),
    }
}

/// Types of std that have methods with equal code. The compiler has merged those, so one address is
/// both `TcpStream::read` and `UnixStream::read`, and no table shows which one the program called.
struct Merged {
    /// Stands for any of the types.
    name: &'static str,
    types: &'static str,
    /// The beginnings of the methods' names.
    methods: &'static str,
}

const MERGED: [Merged; 3] = [
    Merged {
        name: "Descriptor",
        types: "File PipeReader PipeWriter ChildStdin ChildStdout ChildStderr \
            TcpListener TcpStream UdpSocket UnixDatagram UnixListener UnixStream",
        methods: "read write recv send peek set_ shutdown take_error try_clone local_addr \
            peer_addr ttl",
    },
    Merged { name: "Time", types: "Instant SystemTime", methods: "checked_ add sub" },
    Merged { name: "StandardStream", types: "Stdout Stderr", methods: "lock" },
];

/// Returns the name that is true for all functions which std has merged with this one.
fn merged_name(name: &str) -> Option<String> {
    let mut segments = name.strip_prefix("std::")?.rsplit("::");
    let (method, owner) = (segments.next()?, segments.next()?);
    let merged = MERGED.iter().find(|merged| merged.types.split(' ').any(|it| it == owner))?;
    starts_with_any(method, merged.methods).then(|| format!("std::{}::{method}", merged.name))
}

fn is_runtime_name(name: &str) -> bool {
    let first = name.split("::").next().unwrap_or(name);
    RUNTIME_CRATES.split(' ').any(|listed| listed == first)
        || starts_with_any(name, RUNTIME_SYMBOLS)
}

fn is_std(file: &str) -> bool {
    starts_with_any(file, "/rustc/ /rust/deps/ library/") || file.contains("/lib/rustlib/")
}

fn starts_with_any(text: &str, starts: &str) -> bool {
    starts.split(' ').any(|start| text.starts_with(start))
}

/// Removes the hash, type arguments and traits: `<a::B<T> as c::D>::f` becomes `a::B::f`.
fn plain(name: &str) -> String {
    let name = name.replace(';', ",");
    // The operators of C++ have unpaired brackets.
    let Some(mut segments) = split_outside_brackets(&name, "::") else { return name };
    let is_hash = |text: &str| text.len() == 16 && text.bytes().all(|b| b.is_ascii_hexdigit());
    segments.retain(|segment| !segment.strip_prefix('h').is_some_and(is_hash));
    let mut path: Vec<String> = Vec::new();
    for segment in segments {
        match segment.strip_prefix('<').and_then(|inner| inner.strip_suffix('>')) {
            Some(inner) if path.is_empty() => path.push(self_type(inner, " as ")),
            Some(inner) if inner.starts_with("impl ") => {
                let name = self_type(&inner["impl ".len()..], " for ");
                path.extend(name.rsplit_once("::").map(|(_, name)| name.to_owned()));
            }
            Some(_) => {}
            None if segment.starts_with("{closure") || segment == CLOSURE => {
                if path.last().is_none_or(|last| last != CLOSURE) {
                    path.push(CLOSURE.into());
                }
            }
            // A shim only adapts the calling convention.
            None if segment.contains("shim") && segment.starts_with('{') => {}
            None => path.extend(segment.split('<').next().map(str::to_owned)),
        }
    }
    if path.is_empty() { name } else { path.join("::") }
}

/// Picks the type from `Type as Trait` or `Trait for Type`; the trait if the type has no path.
fn self_type(text: &str, keyword: &str) -> String {
    let mut sides = split_outside_brackets(text, keyword).unwrap_or_default();
    if keyword == " for " {
        sides.reverse();
    }
    let names = sides.iter().map(|side| {
        let side = side.trim_start_matches(['&', '*', '[', '(']);
        let side = ["mut ", "const ", "dyn "].iter().fold(side, |s, k| s.trim_start_matches(k));
        plain(side.trim_end_matches([']', ')']))
    });
    // One pass: a second would double the time with each level of nesting.
    names.min_by_key(|name| !name.contains("::")).unwrap_or_default()
}

/// Returns `None` if the angle brackets are not paired.
fn split_outside_brackets<'a>(text: &'a str, separator: &str) -> Option<Vec<&'a str>> {
    let (mut parts, mut start, mut depth) = (Vec::new(), 0, 0usize);
    for (at, c) in text.char_indices() {
        match c {
            '<' if depth == NESTING_MAX => return None,
            '<' => depth += 1,
            '>' if !text[..at].ends_with('-') => depth = depth.checked_sub(1)?,
            _ if depth == 0 && at >= start && text[at..].starts_with(separator) => {
                parts.push(&text[start..at]);
                start = at + separator.len();
            }
            _ => {}
        }
    }
    parts.push(&text[start..]);
    (depth == 0).then_some(parts)
}

/// Bounds the recursion of [`plain`].
const NESTING_MAX: usize = 100;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_lose_hashes_type_arguments_and_traits() {
        for (symbol, name) in [
            ("app::serve::h0123456789abcdef", "app::serve"),
            ("<app::Store<K,V> as core::ops::Drop>::drop", "app::Store::drop"),
            ("<&mut app::Store as std::io::Read>::read", "app::Store::read"),
            ("<&T as core::fmt::Display>::fmt", "core::fmt::Display::fmt"),
            ("<app::Tree<u8>>::get::<fn() -> u8>", "app::Tree::get"),
            ("app::codec::<impl prost::Message for app::Entry>::len", "app::codec::Entry::len"),
            ("core::slice::<impl [T]>::sort", "core::slice::sort"),
            ("app::run::{{closure}}::{closure#1}", "app::run::{{closure}}"),
            ("core::ops::FnOnce::call_once::{shim:vtable#0}", "core::ops::FnOnce::call_once"),
            ("map<(u8, u8), app::{closure_env#0}>", "map"),
            ("Matrix::operator<<", "Matrix::operator<<"),
        ] {
            assert_eq!(plain(symbol), name);
        }
    }

    #[test]
    fn merged_methods_of_std_name_no_type() {
        for (symbol, label) in [
            ("<&std::net::tcp::TcpStream as std::io::Read>::read", "Descriptor::read"),
            (
                "<&std::os::unix::net::stream::UnixStream as std::io::Read>::read",
                "Descriptor::read",
            ),
            ("<&std::fs::File as std::io::Write>::write_vectored", "Descriptor::write_vectored"),
            ("<std::net::udp::UdpSocket>::set_read_timeout", "Descriptor::set_read_timeout"),
            ("<std::time::SystemTime>::checked_add", "Time::checked_add"),
            ("<std::io::stdio::Stdout>::lock", "StandardStream::lock"),
            ("std::fs::File::sync_all", "File::sync_all"),
            ("app::File::read", "File::read"),
        ] {
            assert_eq!(Call::parse(symbol, &mut Sources::default()).frame.label(), label);
        }
    }

    #[test]
    fn deeply_nested_type_is_named() {
        assert_eq!(plain(&format!("{}T{}::f", "<".repeat(90), ">".repeat(90))), "T::f");
    }

    #[test]
    fn elements_are_named_and_classified_without_sources() {
        for (element, label, kind) in [
            ("app::store::Tree::get", "Tree::get", Kind::Program),
            ("app::run::{{closure}}", "run::{closure}", Kind::Program),
            ("get<u8> (/gone/app/src/store/tree.rs:7)_[i]", "tree::get", Kind::Program),
            ("{closure#0} (handle.rs)", "handle::{closure}", Kind::Program),
            ("recv (/gone/hook/src/symbols/io.rs:9)", "io::recv", Kind::Runtime),
            ("push (/rustc/1a/library/alloc/src/vec/mod.rs:1)", "vec::push", Kind::Runtime),
            ("malloc (/lib/libc.so.6)", "malloc", Kind::Runtime),
            ("_int_malloc (./malloc/malloc.c:4)", "_int_malloc", Kind::Runtime),
            ("luaH_get (/gone/lua/ltable.c:4)", "luaH_get", Kind::Program),
            ("std::thread::functions::sleep", "thread::sleep", Kind::Runtime),
            ("[unknown] (/lib/libc.so.6)", "[libc.so.6]", Kind::Runtime),
            ("luaV_execute (/opt/a (copy)/kvserver)", "luaV_execute", Kind::Program),
            ("squall_client::Client::get", "Client::get", Kind::Program),
            ("tcp_sendmsg_[k]", "tcp_sendmsg", Kind::Kernel),
            ("[blocking-pool]", "[blocking-pool]", Kind::Wait),
            ("[kvserver]", "[kvserver]", Kind::Program),
        ] {
            let frame = Call::parse(element, &mut Sources::default()).frame;
            assert_eq!((frame.label().as_str(), frame.kind), (label, kind), "{element}");
        }
    }
}
