//! Finds the fiber of a perf sample by its stack pointer, for `mod.rs`.
//!
//! During the recording, this file reads the table that the runtime exports for debuggers
//! (`fiber/src/debugger.rs`). It neither stops nor changes the process, so a read may be torn.

use super::script::Sample;
use crate::stacks::Stacks;
use nix::time::{ClockId, clock_gettime};
use object::{Object, ObjectSegment, ObjectSymbol, ReadCache};
use std::collections::{BTreeMap, HashMap};
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

/// The name that the runtime's sampler gives to a fiber without one.
pub(super) const UNNAMED: &str = "fiber";

/// Observing takes about one part in this many of the time.
const OBSERVING_SHARE: u32 = 20;

/// Which fiber has owned which stack at which time.
#[derive(Debug, Default)]
pub struct FiberNames {
    /// By process and lowest address. Fibers reuse stacks, so the owners are in order of time.
    stacks: BTreeMap<(u32, u64), Vec<Owner>>,
    /// Pairs of spawned function and name.
    learned: Vec<(String, String)>,
    /// The table's offset in each mapped file.
    tables: HashMap<String, Option<u64>>,
    next_round: Option<Instant>,
    is_denied: bool,
}

#[derive(Debug)]
struct Owner {
    id: u64,
    name: String,
    stack_top: u64,
    /// On the monotonic clock.
    seen: Range<Duration>,
}

impl FiberNames {
    /// Notes the fibers of a process and its descendants. Call it every few milliseconds while perf
    /// records. It skips calls to limit its CPU time, and processes that it cannot read.
    pub fn observe(&mut self, pid: u32) {
        let began = Instant::now();
        if self.next_round.is_some_and(|next| began < next) {
            return;
        }
        let mut pids = vec![pid];
        while let Some(pid) = pids.pop() {
            let result = self.observe_process(pid);
            self.is_denied |= result.is_err_and(|e| e.kind() == io::ErrorKind::PermissionDenied);
            pids.extend(children(pid));
        }
        // The limit is for the first rounds, which are slow because they read symbols.
        let pause = (began.elapsed() * OBSERVING_SHARE).min(Duration::from_millis(250));
        self.next_round = Some(Instant::now() + pause);
    }

    /// Whether the kernel has denied access to a process's memory, as it would to a debugger.
    pub fn is_denied(&self) -> bool {
        self.is_denied
    }

    /// Notes which fibers run which functions, from a profile by the runtime's own sampler.
    pub fn learn(&mut self, stacks: &Stacks) {
        self.learned.extend(stacks.0.keys().filter_map(|stack| {
            Some((super::first_function(stack.iter())?, stack.first()?.name.clone()))
        }));
    }

    pub(super) fn by_function(&self) -> impl Iterator<Item = (String, &str)> {
        self.learned.iter().map(|(function, name)| (function.clone(), name.as_str()))
    }

    pub(super) fn has_stacks(&self) -> bool {
        !self.stacks.is_empty()
    }

    /// Returns the name of the fiber that was seen on the sample's stack before and after it.
    pub(super) fn at(&self, sample: &Sample) -> Option<&str> {
        let pointer = sample.stack_pointer?;
        let (_, owners) = self.stacks.range((sample.pid, 0)..=(sample.pid, pointer)).next_back()?;
        let owner = owners.iter().find(|owner| owner.seen.contains(&sample.time))?;
        (pointer < owner.stack_top).then_some(&owner.name)
    }

    fn observe_process(&mut self, pid: u32) -> io::Result<()> {
        let Some(table) = self.table_address(pid)? else { return Ok(()) };
        // Opened again each time, because `exec` replaces the memory.
        let memory = Memory(File::open(format!("/proc/{pid}/mem"))?);
        let Some(table) = Table::read(&memory, table)? else { return Ok(()) };
        let now = clock_gettime(ClockId::CLOCK_MONOTONIC)?.into();
        for fiber in table.fibers(&memory)? {
            // The fiber may have ended meanwhile.
            let _ = self.observe_fiber(pid, &memory, &table, fiber, now);
        }
        Ok(())
    }

    fn observe_fiber(
        &mut self,
        pid: u32,
        memory: &Memory,
        table: &Table,
        fiber: u64,
        now: Duration,
    ) -> io::Result<()> {
        let field = |offset: u64| memory.words::<1>(fiber.wrapping_add(offset)).map(|[word]| word);
        let (id, stack_low) = (field(table.fiber_id)?, field(table.fiber_guard_end)?);
        // A fiber gets its stack when it starts.
        if stack_low == 0 {
            return Ok(());
        }
        let owners = self.stacks.entry((pid, stack_low)).or_default();
        match owners.last_mut() {
            Some(owner) if owner.id == id => owner.seen.end = now,
            _ => {
                let name = memory.name(fiber.wrapping_add(table.fiber_name))?;
                let stack_top = field(table.fiber_stack_top)?;
                // An owner that was seen once covers no time.
                owners.pop_if(|owner| owner.seen.is_empty());
                owners.push(Owner { id, name, stack_top, seen: now..now });
            }
        }
        Ok(())
    }

    /// Searches the executable and its libraries, one of which may contain the runtime.
    fn table_address(&mut self, pid: u32) -> io::Result<Option<u64>> {
        Ok(fs::read_to_string(format!("/proc/{pid}/maps"))?.lines().find_map(|line| {
            let path = &line[line.find('/')?..];
            let mut fields = line.split(' ');
            let (range, offset) = (fields.next()?, fields.nth(1)?);
            u64::from_str_radix(offset, 16).ok().filter(|offset| *offset == 0)?;
            let start = u64::from_str_radix(range.split('-').next()?, 16).ok()?;
            let table = self.tables.entry(path.to_owned()).or_insert_with(|| table_offset(path));
            start.checked_add((*table)?)
        }))
    }
}

/// Returns the distance from the start of a file's first mapping to the table.
fn table_offset(path: &str) -> Option<u64> {
    // A process can map devices too.
    fs::metadata(path).ok().filter(|file| file.is_file())?;
    let cache = ReadCache::new(File::open(path).ok()?);
    let file = object::File::parse(&cache).ok()?;
    let start = file.segments().next()?.address();
    // Data symbols are few, and reading each name takes a system call.
    let mut data = file.symbols().filter(|symbol| symbol.kind() == object::SymbolKind::Data);
    let table = data.find(|symbol| symbol.name() == Ok("SQUALL_DEBUGGER"))?;
    table.address().checked_sub(start)
}

fn children(pid: u32) -> Vec<u32> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let lists =
        threads.filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok());
    lists.collect::<String>().split_whitespace().filter_map(|pid| pid.parse().ok()).collect()
}

/// Merges similar fibers, as the runtime's sampler does: masks the numbers in a name, and ends it
/// before the first ` key=value`.
pub(super) fn group(name: &str) -> String {
    let details = name.find('=').and_then(|at| name[..at].rfind(' '));
    let mut group = String::new();
    for c in name[..details.unwrap_or(name.len())].chars() {
        match c {
            '0'..='9' if group.ends_with('#') => {}
            '0'..='9' => group.push('#'),
            ';' => group.push(','),
            c if c.is_control() => group.push(' '),
            c => group.push(c),
        }
    }
    group
}

/// The memory of another process.
struct Memory(File);

impl Memory {
    fn words<const COUNT: usize>(&self, address: u64) -> io::Result<[u64; COUNT]> {
        let mut words = [[0; 8]; COUNT];
        self.0.read_exact_at(words.as_flattened_mut(), address)?;
        Ok(words.map(u64::from_ne_bytes))
    }

    /// Reads the address and length of a name, then its bytes.
    fn name(&self, field: u64) -> io::Result<String> {
        /// The runtime's sampler has the same limit.
        const NAME_BYTES_MAX: u64 = 128;
        let [address @ (1..), length] = self.words(field)? else { return Ok(UNNAMED.into()) };
        let mut bytes = vec![0; length.min(NAME_BYTES_MAX) as usize];
        self.0.read_exact_at(&mut bytes, address)?;
        let name = group(String::from_utf8_lossy(&bytes).trim_end_matches('\0'));
        Ok(if name.is_empty() { UNNAMED.into() } else { name })
    }
}

/// The needed part of `SQUALL_DEBUGGER`. All fields but the first are offsets.
struct Table {
    first_chunk: u64,
    chunk_next: u64,
    chunk_slots: u64,
    fiber_id: u64,
    fiber_name: u64,
    fiber_guard_end: u64,
    fiber_stack_top: u64,
}

impl Table {
    const CHUNK_SLOT_COUNT: usize = 512;
    /// Ends a list that a torn read has made circular.
    const CHUNKS_MAX: usize = 10_000;

    /// Returns `None` for another version of the layout.
    fn read(memory: &Memory, address: u64) -> io::Result<Option<Self>> {
        let words: [u64; 11] = memory.words(address)?;
        let [magic, first_chunk, chunk_next, chunk_slots, slot_count, ..] = words;
        let [.., fiber_id, fiber_name, _home, _bytes, fiber_guard_end, fiber_stack_top] = words;
        let is_known =
            magic.to_ne_bytes() == *b"SQUALL02" && slot_count == Self::CHUNK_SLOT_COUNT as u64;
        Ok(is_known.then_some(Self {
            first_chunk,
            chunk_next,
            chunk_slots,
            fiber_id,
            fiber_name,
            fiber_guard_end,
            fiber_stack_top,
        }))
    }

    /// Returns the addresses of the live fibers.
    fn fibers(&self, memory: &Memory) -> io::Result<Vec<u64>> {
        let (mut fibers, mut chunk) = (Vec::new(), self.first_chunk);
        for _ in 0..Self::CHUNKS_MAX {
            if chunk == 0 {
                break;
            }
            let slots: [u64; Self::CHUNK_SLOT_COUNT] =
                memory.words(chunk.wrapping_add(self.chunk_slots))?;
            fibers.extend(slots.into_iter().filter(|fiber| *fiber != 0));
            [chunk] = memory.words(chunk.wrapping_add(self.chunk_next))?;
        }
        Ok(fibers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_belongs_to_the_fiber_that_owned_the_stack_at_its_time() {
        let owner = |name: &str, seen: Range<u64>| Owner {
            id: seen.start,
            name: name.into(),
            stack_top: 200,
            seen: Duration::from_secs(seen.start)..Duration::from_secs(seen.end),
        };
        let mut names = FiberNames::default();
        names.stacks.insert((7, 100), vec![owner("first", 1..3), owner("second", 5..8)]);
        for (pid, pointer, seconds, name) in [
            (7, 150, 2, Some("first")),
            (7, 150, 4, None),
            (7, 150, 6, Some("second")),
            (7, 99, 2, None),
            (7, 200, 2, None),
            (8, 150, 2, None),
        ] {
            let (time, stack_pointer) = (Duration::from_secs(seconds), Some(pointer));
            let sample = Sample { thread: "", pid, time, stack_pointer, sites: Vec::new() };
            assert_eq!(names.at(&sample), name, "{sample:?}");
        }
    }
}
