//! The functions of the executable, from its symbol table, and whose code each is.

use core::ffi::CStr;
use core::ops::Range;
use libc::{Elf64_Ehdr, Elf64_Shdr, Elf64_Sym};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

const SHT_SYMTAB: u32 = 2;
const STT_FUNC: u8 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Owner {
    /// No fiber may switch in it: the runtime, the simulation and allocators. Also C and assembly
    /// code, which may have data between its instructions.
    Runtime,
    /// It runs on behalf of its caller.
    Library,
    Program,
}

pub(super) struct Functions {
    /// Sorted, and without overlaps.
    all: Vec<(Range<usize>, Owner)>,
    starts: Vec<usize>,
}

impl Functions {
    pub(super) fn of_executable() -> io::Result<Self> {
        let file = File::open("/proc/self/exe")?;
        // SAFETY: the types consist of integers.
        let (header, symbols, names) = unsafe {
            let header = read::<Elf64_Ehdr>(&file, 0, size_of::<Elf64_Ehdr>() as u64)?[0];
            let bytes = u64::from(header.e_shnum) * size_of::<Elf64_Shdr>() as u64;
            let sections = read::<Elf64_Shdr>(&file, header.e_shoff, bytes)?;
            let table = sections.iter().find(|section| section.sh_type == SHT_SYMTAB);
            let (table, names) = table
                .and_then(|table| Some((table, sections.get(table.sh_link as usize)?)))
                .ok_or_else(|| io::Error::other("it has no symbols: set `strip = false`"))?;
            let symbols = read::<Elf64_Sym>(&file, table.sh_offset, table.sh_size)?;
            (header, symbols, read::<u8>(&file, names.sh_offset, names.sh_size)?)
        };
        // SAFETY: only reads.
        let base = unsafe { libc::getauxval(libc::AT_ENTRY) } - header.e_entry;
        let mut functions = Vec::new();
        for symbol in symbols.iter().filter(|symbol| symbol.st_info & 0xF == STT_FUNC) {
            let name = names.get(symbol.st_name as usize..).map(CStr::from_bytes_until_nul);
            if let (Some(Ok(Ok(name))), 1..) =
                (name.map(|name| name.map(CStr::to_str)), symbol.st_size)
            {
                let start = (base + symbol.st_value) as usize;
                functions.push((start..start + symbol.st_size as usize, owner_of(name)));
            }
        }
        // The linker merges equal functions. Such a function is the runtime's if any of them is.
        functions.sort_unstable_by_key(|(code, owner)| (code.start, *owner));
        functions.dedup_by(|(code, _), (earlier, _)| code.start < earlier.end);
        Ok(Self { starts: functions.iter().map(|(code, _)| code.start).collect(), all: functions })
    }

    pub(super) fn owner(&self, address: usize) -> Owner {
        match super::last_up_to(&self.starts, address).map(|index| &self.all[index]) {
            Some((code, owner)) if address < code.end => *owner,
            _ => Owner::Runtime,
        }
    }

    pub(super) fn patchable(&self) -> impl Iterator<Item = &Range<usize>> {
        self.all.iter().filter(|(_, owner)| *owner != Owner::Runtime).map(|(code, _)| code)
    }
}

/// # Safety
/// Any bytes are a valid `T`.
unsafe fn read<T: Clone>(file: &File, offset: u64, bytes: u64) -> io::Result<Vec<T>> {
    // SAFETY: by the contract. The slice covers the vector's elements.
    unsafe {
        let mut items = vec![core::mem::zeroed::<T>(); bytes as usize / size_of::<T>()];
        let bytes = size_of_val(&items[..]);
        let space = core::slice::from_raw_parts_mut(items.as_mut_ptr().cast(), bytes);
        file.read_exact_at(space, offset).map(|()| items)
    }
}

fn owner_of(symbol: &str) -> Owner {
    let Some(path) = path_of(symbol) else {
        // The compiler's helpers for atomic operations on aarch64, and the frame of `catch_unwind`.
        let is_helper = symbol.starts_with("__aarch64_") || symbol.starts_with("__rust_try");
        return if is_helper { Owner::Library } else { Owner::Runtime };
    };
    match path {
        _ if symbol.contains("GlobalAlloc") => Owner::Runtime,
        // The frames that call a program's closure, which may be inlined there.
        ["squall_hook_world", "run_program", _]
        | ["squall_fiber", "task", "run"]
        | ["squall_fiber", "group", "run_member"] => Owner::Program,
        // Generic code that is correct between threads, and uses nothing of its worker.
        ["squall_fiber", "sync" | "scope" | "interrupt" | "handle" | "thread" | "future", _] => {
            Owner::Library
        }
        ["squall_fiber", "group", part] if !matches!(part, "results" | "roster") => Owner::Library,
        ["squall_fiber" | "squall_iomanager" | "squall_hook" | "squall_hook_world", ..]
        | ["squall_sim" | "corosensei" | "__rustc", ..] => Owner::Runtime,
        ["core" | "alloc" | "std" | "", ..] => Owner::Library,
        _ => Owner::Program,
    }
}

/// Returns the start of the path in a Rust symbol, of either mangling scheme. For a method of a
/// trait that is the path of the type or of its `impl`. Empty names mean a type without a path.
fn path_of(symbol: &str) -> Option<[&str; 3]> {
    let mut rest = match symbol.strip_prefix("_R") {
        Some(path) => skip_to_crate(path).unwrap_or_default(),
        None => symbol.strip_prefix("_ZN")?,
    };
    let mut path = [""; 3].map(|_| take_name(&mut rest).unwrap_or_default());
    if let Some(of_type) = path[0].strip_prefix("_$LT$") {
        let of_type = of_type.split('$').next().filter(|path| path.contains(".."));
        let mut names = of_type.unwrap_or_default().split("..");
        path = path.map(|_| names.next().unwrap_or_default());
    }
    Some(path)
}

/// Skips the tags that precede the crate's name in the `v0` scheme.
fn skip_to_crate(mut path: &str) -> Option<&str> {
    loop {
        let (tag, rest) = path.split_at_checked(1)?;
        let after_number =
            || rest.strip_prefix('s').map_or(Some(rest), |rest| Some(rest.split_once('_')?.1));
        path = match tag {
            "C" => return after_number(),
            "M" | "X" => after_number()?,
            "N" => rest.get(1..)?,
            "I" | "Y" => rest,
            _ => return None,
        };
    }
}

/// Takes a length and a name of that length.
fn take_name<'a>(rest: &mut &'a str) -> Option<&'a str> {
    let (length, tail) = rest.split_at(rest.bytes().take_while(u8::is_ascii_digit).count());
    // `v0` separates a name that begins with an underscore from its length.
    let tail = if tail.starts_with("___") { &tail[1..] } else { tail };
    let (name, tail) = tail.split_at_checked(length.parse().ok()?)?;
    *rest = tail;
    Some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn symbols_of_both_schemes_have_their_owners() {
        for (symbol, owner) in [
            ("_ZN7service5serve17h0123456789abcdefE", Owner::Program),
            ("_ZN13squall_simple4main17h0123456789abcdefE", Owner::Program),
            ("_ZN12squall_fiber4task3run17h0123456789abcdefE", Owner::Program),
            ("_ZN12squall_fiber4task4Task3run17h0123456789abcdefE", Owner::Runtime),
            ("_ZN4core4sync6atomic11atomic_swap17h0123456789abcdefE", Owner::Library),
            (
                "_ZN36_$LT$T$u20$as$u20$core..any..Any$GT$7type_id17h0123456789abcdefE",
                Owner::Library,
            ),
            ("_ZN50_$LT$squall_fiber..lock..Guard$u20$as$u20$Drop$GT$4dropE", Owner::Runtime),
            ("_RNvMsC3_NtNtCs1aB_12squall_fiber4sync5mutexNtB5_5Mutex4lock", Owner::Library),
            ("_RINvNtCs1aB_3std6thread5spawnNCNvCs2_7service4main0uE", Owner::Library),
            ("_RNCNvCs2_7service4main0B3_", Owner::Program),
            ("_RNvCs9_7___rustc12___rust_alloc", Owner::Runtime),
            ("__aarch64_cas4_acq", Owner::Library),
            ("sha256_block_data_order", Owner::Runtime),
        ] {
            assert_eq!(owner_of(symbol), owner, "{symbol}");
        }
    }
}
