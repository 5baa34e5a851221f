//! The replicated state: loaded scripts and function libraries, and their form in snapshots.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use squall_resp::{Frame, error};

use crate::codec::{put_length, put_string, take_length, take_string};
use crate::shebang::{self, FlagSet};
use crate::{Flags, one_line};

const VERSION: u8 = 1;
/// Bounds of the scripts that only `EVAL` has loaded. They are part of the replicated behaviour.
const EVICTABLE_MAX: usize = 10_000;
const EVICTABLE_BYTES_MAX: usize = 64 << 20;
/// The use of one of this many latest scripts changes nothing, so it copies no shared state.
const RECENT: u64 = 128;

/// The memory accounted to a script, a library or a function, in addition to its texts.
const ITEM_BYTES: usize = 256;

/// A SHA-1 digest in lower-case hexadecimal digits.
pub(crate) type Sha = [u8; 40];

pub(crate) fn sha(bytes: &[u8]) -> Sha {
    let digest = sha1_smol::Sha1::from(bytes).digest().bytes();
    std::array::from_fn(|at| {
        b"0123456789abcdef"[usize::from(digest[at / 2] >> (4 - at % 2 * 4) & 15)]
    })
}

/// The text of a script or library, with its shebang.
#[derive(Clone, Debug)]
pub(crate) struct Source {
    pub sha: Sha,
    pub text: Bytes,
}

impl Source {
    /// Copies the text, which would otherwise keep the buffer of a whole request alive.
    pub fn new(text: &[u8]) -> Self {
        Self { sha: sha(text), text: Bytes::copy_from_slice(text) }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Script {
    pub source: Source,
    pub flags: Flags,
    /// Its key in `Scripts::evictable`. `None` after `SCRIPT LOAD`.
    last_use: Option<u64>,
}

impl Script {
    pub fn new(text: &[u8]) -> Result<Self, Frame> {
        Ok(Self { flags: shebang::script_flags(text)?, source: Source::new(text), last_use: None })
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Scripts {
    by_sha: BTreeMap<Sha, Script>,
    evictable: BTreeMap<u64, Sha>,
    evictable_bytes: usize,
    bytes: usize,
}

impl Scripts {
    pub fn get(&self, digits: &[u8]) -> Option<&Script> {
        self.by_sha.get(&Sha::try_from(digits).ok()?.map(|digit| digit.to_ascii_lowercase()))
    }

    /// Keeps the script until `SCRIPT FLUSH`.
    pub fn pin(self: &mut Arc<Self>, script: &Script) {
        if self.by_sha.get(&script.source.sha).is_none_or(|known| known.last_use.is_some()) {
            Arc::make_mut(self).insert(Script { last_use: None, ..script.clone() });
        }
    }

    /// Records a use of the script, and evicts the least recently used ones.
    pub fn touch(self: &mut Arc<Self>, script: &Script) {
        if self.by_sha.get(&script.source.sha).is_some_and(|known| self.is_settled(known)) {
            return;
        }
        let (now, this) = (self.now(), Arc::make_mut(self));
        this.insert(Script { last_use: Some(now), ..script.clone() });
        while (this.evictable.len() > EVICTABLE_MAX || this.evictable_bytes > EVICTABLE_BYTES_MAX)
            && let Some((_, oldest)) = this.evictable.pop_first()
        {
            this.remove(&oldest);
        }
    }

    fn now(&self) -> u64 {
        self.evictable.last_key_value().map_or(1, |(latest, _)| latest + 1)
    }

    /// Whether a use of this loaded script needs no record.
    fn is_settled(&self, script: &Script) -> bool {
        script.last_use.is_none_or(|then| self.now() - then <= RECENT)
    }

    fn insert(&mut self, script: Script) {
        self.remove(&script.source.sha);
        self.bytes += script.source.text.len();
        if let Some(last_use) = script.last_use {
            self.evictable.insert(last_use, script.source.sha);
            self.evictable_bytes += script.source.text.len();
        }
        self.by_sha.insert(script.source.sha, script);
    }

    fn remove(&mut self, sha: &Sha) {
        let Some(script) = self.by_sha.remove(sha) else { return };
        self.bytes -= script.source.text.len();
        if let Some(last_use) = script.last_use {
            self.evictable.remove(&last_use);
            self.evictable_bytes -= script.source.text.len();
        }
    }
}

#[derive(Debug)]
pub(crate) struct FunctionInfo {
    pub name: Vec<u8>,
    pub description: Option<Vec<u8>>,
    pub flags: FlagSet,
}

#[derive(Debug)]
pub(crate) struct Library {
    pub name: String,
    pub source: Source,
    pub functions: Vec<FunctionInfo>,
}

impl Library {
    /// Returns its memory apart from the source. Code can compute names and descriptions.
    fn index_bytes(&self) -> usize {
        let bytes = |function: &FunctionInfo| {
            ITEM_BYTES + 2 * function.name.len() + function.description.as_ref().map_or(0, Vec::len)
        };
        ITEM_BYTES + self.functions.iter().map(bytes).sum::<usize>()
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Libraries {
    pub by_name: BTreeMap<String, Arc<Library>>,
    /// By name in lower case: the library and the index in it.
    functions: BTreeMap<Vec<u8>, (Arc<Library>, usize)>,
    bytes: usize,
    index_bytes: usize,
}

impl Libraries {
    pub fn function(&self, name: &[u8]) -> Option<(&Library, &FunctionInfo)> {
        let (library, index) = self.functions.get(&name.to_ascii_lowercase())?;
        Some((library, library.functions.get(*index)?))
    }

    /// Adds a library. It consumes `self` because a conflict leaves it half changed.
    pub fn with(mut self, library: Arc<Library>) -> Result<Self, Frame> {
        if self.by_name.insert(library.name.clone(), library.clone()).is_some() {
            return Err(error!("ERR Library {} already exists", library.name));
        }
        for (index, function) in library.functions.iter().enumerate() {
            if self
                .functions
                .insert(function.name.to_ascii_lowercase(), (library.clone(), index))
                .is_some()
            {
                return Err(error!("ERR Function {} already exists", one_line(&function.name)));
            }
        }
        self.bytes += library.source.text.len();
        self.index_bytes += library.index_bytes();
        Ok(self)
    }

    pub fn remove(&mut self, name: &str) -> bool {
        let Some(library) = self.by_name.remove(name) else { return false };
        for function in &library.functions {
            self.functions.remove(&function.name.to_ascii_lowercase());
        }
        self.bytes -= library.source.text.len();
        self.index_bytes -= library.index_bytes();
        true
    }
}

/// Loaded scripts and function libraries. Clones share their content until one of them changes.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    pub(crate) scripts: Arc<Scripts>,
    pub(crate) libraries: Arc<Libraries>,
}

/// The size of a [`Catalog`].
#[derive(Clone, Copy, Debug, Default)]
pub struct CatalogStats {
    /// Scripts from `EVAL` and `SCRIPT LOAD`.
    pub scripts: u64,
    /// Libraries from `FUNCTION LOAD`.
    pub libraries: u64,
    /// Functions in all libraries.
    pub functions: u64,
    /// Source text of all scripts and libraries.
    pub bytes: u64,
}

impl Catalog {
    /// Whether the script or function of a command may write: false if it declares `no-writes`.
    /// `command` is `EVAL`, `EVALSHA` or `FCALL`, and `first` is its first argument.
    pub fn may_write(&self, command: &[u8], first: &[u8]) -> bool {
        let flags = match &command.to_ascii_lowercase()[..] {
            b"eval" => crate::shebang::script_flags(first).ok(),
            b"evalsha" => self.scripts.get(first).map(|script| script.flags),
            _ => self.libraries.function(first).map(|(_, function)| function.flags.flags()),
        };
        flags.is_none_or(|flags| !flags.no_writes)
    }

    /// Whether running a script or function may change the catalog: by loading the script, or by
    /// recording its use. `command` is a form of `EVAL`, `EVALSHA` or `FCALL`.
    pub fn is_changed_by(&self, command: &[u8], first: &[u8]) -> bool {
        let is_unsettled = |script| !self.scripts.is_settled(script);
        match &command.to_ascii_lowercase()[..] {
            b"eval" | b"eval_ro" => self.scripts.get(&sha(first)).is_none_or(is_unsettled),
            b"evalsha" | b"evalsha_ro" => self.scripts.get(first).is_some_and(is_unsettled),
            _ => false,
        }
    }

    /// Appends the state to `out`. Equal states are equal bytes.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(VERSION);
        put_length(out, self.scripts.by_sha.len() as u64);
        for script in self.scripts.by_sha.values() {
            put_length(out, script.last_use.unwrap_or(0));
            put_string(out, &script.source.text);
        }
        put_length(out, self.libraries.by_name.len() as u64);
        for library in self.libraries.by_name.values() {
            put_string(out, &library.source.text);
            put_length(out, library.functions.len() as u64);
            for function in &library.functions {
                put_string(out, &function.name);
                out.extend([function.flags.0, function.description.is_some().into()]);
                function.description.iter().for_each(|text| put_string(out, text));
            }
        }
    }

    /// Reads exactly what [`Catalog::encode`] has written. Returns `None` for malformed bytes.
    pub fn decode(mut bytes: &[u8]) -> Option<Catalog> {
        let input = &mut bytes;
        input.try_get_u8().ok().filter(|&version| version == VERSION)?;
        let mut scripts = Scripts::default();
        for _ in 0..take_length(input)? {
            let last_use = take_length(input)
                .filter(|at| *at < 1 << 63 && !scripts.evictable.contains_key(at))?;
            let script = Script::new(take_string(input)?).ok()?;
            scripts.insert(Script { last_use: (last_use > 0).then_some(last_use), ..script });
        }
        let mut libraries = Libraries::default();
        for _ in 0..take_length(input)? {
            let source = Source::new(take_string(input)?);
            let name = shebang::library_name(&source.text).ok()?;
            let functions =
                (0..take_length(input)?).map(|_| take_function(input)).collect::<Option<_>>()?;
            libraries = libraries.with(Arc::new(Library { name, source, functions })).ok()?;
        }
        input.is_empty().then(|| Catalog { scripts: scripts.into(), libraries: libraries.into() })
    }

    /// Estimates the memory of what stays until it is deleted: all but the scripts that only `EVAL`
    /// has loaded, which have a bound of their own. Equal states give equal results.
    #[inline]
    pub fn retained_bytes(&self) -> u64 {
        let Scripts { by_sha, evictable, evictable_bytes, bytes } = &*self.scripts;
        let pinned = bytes - evictable_bytes + ITEM_BYTES * (by_sha.len() - evictable.len());
        (pinned + self.libraries.bytes + self.libraries.index_bytes) as u64
    }

    /// Returns its size, in constant time.
    pub fn stats(&self) -> CatalogStats {
        CatalogStats {
            scripts: self.scripts.by_sha.len() as u64,
            libraries: self.libraries.by_name.len() as u64,
            functions: self.libraries.functions.len() as u64,
            bytes: (self.scripts.bytes + self.libraries.bytes) as u64,
        }
    }
}

fn take_function(input: &mut &[u8]) -> Option<FunctionInfo> {
    let name = take_string(input)?.to_vec();
    let flags = FlagSet(input.try_get_u8().ok()?);
    let description = match input.try_get_u8().ok()? {
        0 => None,
        _ => Some(take_string(input)?.to_vec()),
    };
    Some(FunctionInfo { name, description, flags })
}
