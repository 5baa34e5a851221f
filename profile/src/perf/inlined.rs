//! Turns the addresses of samples into calls, with inlined functions, for `mod.rs`.
//!
//! The compiler inlines a spawned closure into the runtime's own function, so symbols alone hide
//! it. perf's `--inline` takes minutes, because it asks another process for each address.

use super::script::{Sample, Site};
use crate::frame::{Call, Kind, Origin};
use crate::source::Sources;
use addr2line::gimli::{Dwarf, EndianSlice, LittleEndian};
use object::{Object, ObjectSection, ObjectSegment};
use std::collections::{HashMap, HashSet};
use std::path::Path;

/// The calls at each site that has line tables, innermost first.
type Calls<'a> = HashMap<Site<'a>, Vec<Call>>;

pub(super) struct Resolved<'a> {
    by_tables: Calls<'a>,
    by_symbol: HashMap<Site<'a>, Call>,
}

impl<'a> Resolved<'a> {
    pub(super) fn new(samples: &[Sample<'a>]) -> Self {
        let mut files: HashMap<&str, HashSet<Site>> = HashMap::new();
        for site in samples.iter().flat_map(|sample| &sample.sites) {
            files.entry(site.file).or_default().insert(*site);
        }
        let mut sources = Sources::default();
        let by_tables = files.iter().filter_map(|(path, sites)| look_up(path, sites, &mut sources));
        let by_tables = by_tables.flatten().collect();
        let by_symbol = files.values().flatten().map(|site| {
            let call = match site.is_in_kernel() {
                true => Call::of_kind(site.symbol, Kind::Kernel),
                false => {
                    let origin = Origin::Library(site.file);
                    Call::new(site.symbol, origin, site.is_inlined(), &mut sources)
                }
            };
            (*site, call)
        });
        Self { by_tables, by_symbol: by_symbol.collect() }
    }

    /// Returns the calls of one of the samples, outermost first.
    pub(super) fn calls(&self, sample: &Sample<'a>) -> Vec<Call> {
        let mut calls = Vec::new();
        // perf lists the inlined functions that it has found before their symbol.
        for sites in sample.sites.chunk_by(|a, b| a.is_inlined() && a.address == b.address) {
            match sites.last().and_then(|symbol| self.by_tables.get(symbol)) {
                Some(found) => calls.extend_from_slice(found),
                None => calls.extend(sites.iter().map(|site| self.by_symbol[site].clone())),
            }
        }
        calls.reverse();
        calls
    }
}

/// Returns `None` if the file cannot be read.
fn look_up<'a>(path: &str, sites: &HashSet<Site<'a>>, sources: &mut Sources) -> Option<Calls<'a>> {
    let bytes = Path::new(path).is_file().then(|| std::fs::read(path).ok())??;
    let file = object::File::parse(&*bytes).ok()?;
    let section = |name| file.section_by_name(name).map_or(Ok(&[][..]), |section| section.data());
    let dwarf =
        Dwarf::load(|id| section(id.name()).map(|data| EndianSlice::new(data, LittleEndian)))
            .ok()?;
    let context = addr2line::Context::from_dwarf(dwarf).ok()?;
    let mut calls_at = |site: &Site| {
        // A return address follows its call.
        let offset = site.address.checked_sub(site.is_caller.into())?;
        let address = file.segments().find_map(|segment| {
            let (start, bytes) = segment.file_range();
            (start..start + bytes).contains(&offset).then(|| segment.address() + offset - start)
        })?;
        let mut frames = context.find_frames(address).skip_all_loads().ok()?;
        let mut found = Vec::new();
        while let Some(frame) = frames.next().ok()? {
            let origin = frame.location.and_then(|at| {
                Some(Origin::Source { file: at.file?, line: at.line.unwrap_or(0) as usize })
            });
            let name = frame.function?.demangle().ok()?.into_owned();
            found.push((name, origin.unwrap_or(Origin::Library(path))));
        }
        // The last one is the symbol itself. If they differ, the program has been rebuilt.
        let (name, origin) = found.pop()?;
        let symbol = Call::new(site.symbol, origin, false, sources);
        let own = Call::new(&name, Origin::Unknown, false, sources).frame.name;
        let own = own.rsplit("::").next()?;
        // The compiler merges equal functions, such as the hooks `pwrite64` and `__pwrite64`.
        if !symbol.frame.name.contains(own) && !own.contains(site.symbol) {
            return None;
        }
        let inlined = found.iter().map(|(name, origin)| Call::new(name, *origin, true, sources));
        Some(inlined.chain([symbol]).collect())
    };
    Some(sites.iter().filter_map(|site| Some((*site, calls_at(site)?))).collect())
}
