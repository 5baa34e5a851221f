//! Adds inlined functions to the output of `perf script`, for `perf.rs`.
//!
//! The compiler inlines a spawned closure into the runtime's own function, so symbols alone hide
//! it. perf's `--inline` takes minutes, because it asks another process for each address.

use addr2line::gimli::{Dwarf, EndianSlice, LittleEndian};
use object::{Object, ObjectSection, ObjectSegment};
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// Prefixes inlined functions of std and the runtime, whose names lack the crate.
pub(crate) const LIBRARY_MARK: &str = "library@";

/// A line of a call chain: `address symbol (file)`.
struct Call<'a> {
    file: &'a str,
    /// The file offset of the instruction.
    offset: u64,
}

/// Returns each line and, for a user-space frame, its call.
fn parse(script: &str) -> impl Iterator<Item = (&str, Option<Call<'_>>)> {
    let mut is_caller = false;
    script.lines().map(move |line| {
        let call = line.strip_prefix('\t').and_then(|line| {
            let (address, rest) = line.trim().split_once(' ')?;
            let file = &rest.strip_suffix(')')?[rest.rfind(" (/")? + 2..];
            // A return address follows its call.
            Some(Call {
                file,
                offset: u64::from_str_radix(address, 16).ok()?.checked_sub(is_caller.into())?,
            })
        });
        is_caller = call.is_some();
        (line, call)
    })
}

/// Returns the script with a line for each inlined function before that of its symbol.
pub(crate) fn expand(script: &str) -> String {
    let mut offsets: BTreeMap<&str, BTreeSet<u64>> = BTreeMap::new();
    for call in parse(script).filter_map(|(_, call)| call) {
        offsets.entry(call.file).or_default().insert(call.offset);
    }
    let inlined: HashMap<_, _> = offsets
        .iter()
        .filter_map(|(file, offsets)| Some((*file, look_up(file, offsets)?)))
        .collect();
    let lines = parse(script).flat_map(|(line, call)| {
        let before = call.and_then(|call| inlined.get(call.file)?.get(&call.offset));
        [before.map_or("", String::as_str), line, "\n"]
    });
    lines.collect()
}

/// Returns the lines to add for each offset; `None` if the file cannot be read.
fn look_up(path: &str, offsets: &BTreeSet<u64>) -> Option<HashMap<u64, String>> {
    std::fs::metadata(path).ok().filter(|file| file.is_file())?;
    let bytes = std::fs::read(path).ok()?;
    let file = object::File::parse(&*bytes).ok()?;
    let section = |name| file.section_by_name(name).map_or(Ok(&[][..]), |section| section.data());
    let dwarf =
        Dwarf::load(|id| section(id.name()).map(|data| EndianSlice::new(data, LittleEndian)))
            .ok()?;
    let context = addr2line::Context::from_dwarf(dwarf).ok()?;
    let lines_at = |offset: u64| {
        let address = file.segments().find_map(|segment| {
            let (start, bytes) = segment.file_range();
            (start..start + bytes).contains(&offset).then(|| segment.address() + offset - start)
        })?;
        let mut frames = context.find_frames(address).skip_all_loads().ok()?;
        let mut lines = Vec::new();
        while let Some(frame) = frames.next().ok()? {
            let source = frame.location.and_then(|location| location.file).unwrap_or_default();
            lines.push(format!(
                "\t{offset:x} {} ({path})\n",
                label(&frame.function?.demangle().ok()?, source)
            ));
        }
        // The last one is the symbol itself.
        lines.pop();
        Some(lines.concat())
    };
    Some(offsets.iter().filter_map(|offset| Some((*offset, lines_at(*offset)?))).collect())
}

fn label(function: &str, source: &str) -> String {
    let is_library = source.contains("/library/")
        || source.contains("fiber/src/")
        || source.contains("/squall-fiber-");
    let mark = if is_library { LIBRARY_MARK } else { "" };
    // Type arguments can fill a page.
    let name = function.split('<').next().filter(|name| !name.is_empty()).unwrap_or(function);
    match source.rsplit('/').next() {
        Some(file) if name.starts_with("{closure") => format!("{mark}{name} in {file}"),
        _ => format!("{mark}{name}"),
    }
}
