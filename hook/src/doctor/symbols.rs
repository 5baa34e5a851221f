//! Checks each hooked name: what the dynamic linker resolves it to, and what the import table of
//! each loaded module contains. Calls go through those tables.

use super::HookedSymbol;
use crate::symbols::hooked;
use crate::{allocator, modules};
use core::ffi::{CStr, c_void};
use core::mem::MaybeUninit;
use std::collections::BTreeMap;
use std::ffi::CString;
use std::fs;
use std::sync::OnceLock;

pub(super) fn program() -> String {
    static PROGRAM: OnceLock<String> = OnceLock::new();
    let find = || fs::read_link("/proc/self/exe").map(|path| path.display().to_string());
    PROGRAM.get_or_init(|| find().unwrap_or_else(|_| "the program".into())).clone()
}

/// The file that an address belongs to.
pub(super) fn module_of(address: usize) -> Option<String> {
    let mut info = MaybeUninit::<libc::Dl_info>::zeroed();
    // SAFETY: fills the struct that it is given, with a name that lives as long as the module.
    let name = unsafe {
        if libc::dladdr(address as *const c_void, info.as_mut_ptr()) == 0 {
            return None;
        }
        CStr::from_ptr(info.assume_init().dli_fname).to_string_lossy().into_owned()
    };
    // `dladdr` names the program by its `argv[0]`.
    let is_program = !name.contains('/')
        || fs::canonicalize(&name).is_ok_and(|path| path.display().to_string() == program());
    Some(if is_program { program() } else { name })
}

fn file_name(path: &str) -> String {
    path.rsplit('/').next().unwrap_or(path).to_owned()
}

pub(super) fn examine() -> Vec<HookedSymbol> {
    let hooks: BTreeMap<&str, usize> = hooked().collect();
    let mut symbols: BTreeMap<&str, HookedSymbol> =
        hooks.iter().map(|(name, hook)| (*name, look_up(name, *hook))).collect();
    for import in imports(&hooks) {
        let Some(symbol) = symbols.get_mut(import.name) else { continue };
        let target = module_of(import.address);
        // Lazy binding: a slot points into its own module until the first call resolves it.
        let is_unbound =
            import.address != hooks[import.name] && target.as_ref() == Some(&import.module);
        let module = file_name(&import.module);
        if !symbol.is_live {
            // The symbol's own advice covers all callers.
        } else if import.address == hooks[import.name] || is_unbound {
            symbol.callers.push(module);
        } else {
            let target = target.map_or_else(|| "nowhere".into(), |path| file_name(&path));
            symbol.bypassed_by.push(format!("{module} (to {target})"));
        }
    }
    for symbol in symbols.values_mut() {
        for modules in [&mut symbol.callers, &mut symbol.bypassed_by] {
            modules.sort();
            modules.dedup();
        }
    }
    symbols.into_values().collect()
}

fn look_up(name: &str, hook: usize) -> HookedSymbol {
    let c_name = CString::new(name).expect("a symbol has no NUL");
    // SAFETY: a C string; dlsym only looks it up.
    let address = unsafe { libc::dlsym(libc::RTLD_DEFAULT, c_name.as_ptr()) } as usize;
    let module = module_of(address);
    let resolves_to = module.as_deref().map_or_else(|| "nothing".into(), file_name);
    // In a library, `hook` is itself resolved dynamically, so the module must match too.
    let is_live = address == hook && module == own_module();
    let advice = match module {
        _ if is_live => String::new(),
        Some(path) if path == program() => format!(
            "the program's own `{name}` comes first: remove it, or link squall in its place"
        ),
        Some(_) if resolves_to.starts_with("libc.so") => format!(
            "libc comes before the hooks, which are in a library that is loaded too late: \
             start the program with LD_PRELOAD={}",
            own_module().unwrap_or_default()
        ),
        Some(_) => format!(
            "{resolves_to} comes before the hooks: preload libsquall_preload.so in front of it, \
             or remove it"
        ),
        None => "the program exports no such name: link it dynamically".into(),
    };
    HookedSymbol {
        name: name.to_owned(),
        resolves_to,
        is_live,
        advice,
        callers: Vec::new(),
        bypassed_by: Vec::new(),
    }
}

/// An entry in a loaded module's table of imported functions.
struct Import<'a> {
    module: String,
    name: &'a str,
    address: usize,
}

/// Lists the imports of hooked names. Skips libc, the dynamic linker, the preloaded hooks and the
/// allocator, which bypass the hooks on purpose.
fn imports<'a>(hooks: &'a BTreeMap<&'a str, usize>) -> Vec<Import<'a>> {
    let (own, program) = (own_module(), program());
    let mut imports = Vec::new();
    modules::each(|loaded| {
        let path = loaded.path().to_string_lossy().into_owned();
        let file = file_name(&path);
        let is_system =
            ["libc.so", "ld-linux", "linux-vdso"].iter().any(|prefix| file.starts_with(prefix));
        if is_system || own.as_ref() == Some(&path) || allocator::is_allocator(&loaded) {
            return;
        }
        let module = if path.is_empty() { &program } else { &path };
        imports.extend(loaded.imports().into_iter().filter_map(|(name, place)| {
            let (name, _) = hooks.get_key_value(name.to_str().ok()?)?;
            // SAFETY: the place is in the module, which stays loaded during the visit.
            let address = unsafe { place.read_unaligned() };
            Some(Import { module: module.clone(), name, address })
        }));
    });
    imports
}

/// The file that has the hooks.
fn own_module() -> Option<String> {
    module_of(examine as *const () as usize)
}
