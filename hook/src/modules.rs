//! The loaded modules and their tables of imported functions. For the doctor and `allocator.rs`.

use core::ffi::{CStr, c_char, c_int, c_void};
use core::ops::Range;

// Entries of the dynamic section, as the ELF standard numbers them.
const DT_NULL: usize = 0;
const DT_PLTRELSZ: usize = 2;
const DT_STRTAB: usize = 5;
const DT_SYMTAB: usize = 6;
const DT_RELA: usize = 7;
const DT_RELASZ: usize = 8;
const DT_JMPREL: usize = 23;

/// Relocations that store a function's address: in the table of imports, or in data.
const FUNCTION_RELOCATIONS: [u32; 3] =
    if cfg!(target_arch = "x86_64") { [7, 6, 1] } else { [1026, 1025, 257] };

/// The program or a library. It stays loaded while this value lives.
pub(crate) struct Module<'a>(&'a libc::dl_phdr_info);

/// Visits every loaded module.
pub(crate) fn each<F: FnMut(Module<'_>)>(mut visit: F) {
    unsafe extern "C" fn call<F: FnMut(Module<'_>)>(
        info: *mut libc::dl_phdr_info,
        _: usize,
        visit: *mut c_void,
    ) -> c_int {
        // SAFETY: the linker passes a valid description and the closure below.
        unsafe { (*visit.cast::<F>())(Module(&*info)) };
        0
    }
    // SAFETY: the closure outlives the call.
    unsafe { libc::dl_iterate_phdr(Some(call::<F>), (&raw mut visit).cast()) };
}

impl Module<'_> {
    /// Empty for the program.
    pub(crate) fn path(&self) -> &CStr {
        // SAFETY: the name is a C string of the linker's.
        unsafe { CStr::from_ptr(self.0.dlpi_name) }
    }

    /// The addresses of the segments of one kind.
    pub(crate) fn segments(&self, kind: u32) -> impl Iterator<Item = Range<usize>> {
        // SAFETY: the linker describes `dlpi_phnum` program headers at `dlpi_phdr`.
        let headers =
            unsafe { core::slice::from_raw_parts(self.0.dlpi_phdr, self.0.dlpi_phnum.into()) };
        headers.iter().filter(move |header| header.p_type == kind).map(|header| {
            let start = self.0.dlpi_addr.wrapping_add(header.p_vaddr) as usize;
            start..start + header.p_memsz as usize
        })
    }

    pub(crate) fn contains(&self, address: usize) -> bool {
        self.segments(libc::PT_LOAD).any(|segment| segment.contains(&address))
    }

    /// Calls `write`, if the data that the linker has made read-only can be writable meanwhile.
    pub(crate) fn unprotected(&self, write: impl FnOnce()) {
        // SAFETY: only reads.
        let page_mask = !(unsafe { libc::sysconf(libc::_SC_PAGESIZE) } as usize - 1);
        let protect = |access| {
            self.segments(libc::PT_GNU_RELRO).all(|segment| {
                let (start, end) = (segment.start & page_mask, segment.end & page_mask);
                // SAFETY: these are the pages that the linker has protected after relocation.
                unsafe { libc::mprotect(start as *mut _, end - start, access) == 0 }
            })
        };
        if protect(libc::PROT_READ | libc::PROT_WRITE) {
            write();
            protect(libc::PROT_READ);
        }
    }

    fn dynamic_value(&self, tag: usize) -> Option<usize> {
        let entries = self.segments(libc::PT_DYNAMIC).next()?.step_by(size_of::<[usize; 2]>());
        // SAFETY: the segment is an array of tags and values.
        let entries = entries.map(|entry| unsafe { *(entry as *const [usize; 2]) });
        entries
            .take_while(|entry| entry[0] != DT_NULL)
            .find(|entry| entry[0] == tag)
            .map(|entry| entry[1])
    }

    /// Lists each imported name with the place that holds its address.
    pub(crate) fn imports(&self) -> Vec<(&CStr, *mut usize)> {
        let base = self.0.dlpi_addr as usize;
        // The linker has turned these into addresses, unless the section is read-only.
        let address = |tag| {
            self.dynamic_value(tag).map(|value| if value < base { base + value } else { value })
        };
        let mut imports = Vec::new();
        let (Some(names), Some(symbols)) = (address(DT_STRTAB), address(DT_SYMTAB)) else {
            return imports;
        };
        for (table, bytes) in [(DT_JMPREL, DT_PLTRELSZ), (DT_RELA, DT_RELASZ)] {
            let (Some(table), Some(bytes)) = (address(table), self.dynamic_value(bytes)) else {
                continue;
            };
            for entry in (table..table + bytes).step_by(size_of::<libc::Elf64_Rela>()) {
                // SAFETY: each entry names a symbol of the module and an offset in its memory.
                unsafe {
                    let relocation = &*(entry as *const libc::Elf64_Rela);
                    let (kind, symbol) =
                        (relocation.r_info as u32, (relocation.r_info >> 32) as usize);
                    if symbol != 0
                        && relocation.r_addend == 0
                        && FUNCTION_RELOCATIONS.contains(&kind)
                    {
                        let symbol = &*(symbols as *const libc::Elf64_Sym).add(symbol);
                        let name =
                            CStr::from_ptr((names + symbol.st_name as usize) as *const c_char);
                        imports.push((name, (base + relocation.r_offset as usize) as *mut usize));
                    }
                }
            }
        }
        imports
    }
}
