//! The replicated state: loaded scripts and function libraries.
//!
//! It holds sources only, and nothing of an interpreter. `engine.rs` changes it, `query.rs` reads
//! it for clients, and `snapshot.rs` stores it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use squall_resp::error;

use crate::shebang::{self, FlagSet};
use crate::{Flags, Outcome, one_line};

/// Bounds of the scripts that only `EVAL` has loaded. They are part of the replicated behaviour.
const EVICTABLE_MAX: usize = 10_000;
const EVICTABLE_BYTES_MAX: usize = 64 << 20;
/// The use of one of this many latest scripts changes nothing, so it copies no shared state.
const RECENT_USES: u64 = 128;

/// The memory accounted to a script, a library or a function, in addition to its texts.
const ITEM_BYTES: usize = 256;

/// A SHA-1 digest in lower-case hexadecimal digits.
pub(crate) type Sha = [u8; 40];

pub(crate) fn sha(bytes: &[u8]) -> Sha {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let digest = sha1_smol::Sha1::from(bytes).digest().bytes();
    let mut sha = [0; 40];
    for (pair, byte) in sha.chunks_exact_mut(2).zip(digest) {
        pair[0] = DIGITS[usize::from(byte >> 4)];
        pair[1] = DIGITS[usize::from(byte & 0xf)];
    }
    sha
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
    /// Its key in `Scripts::evictable`. `None` if `SCRIPT LOAD` has pinned it.
    pub last_use: Option<u64>,
}

impl Script {
    pub fn new(text: &[u8]) -> Outcome<Self> {
        Ok(Self { flags: shebang::script_flags(text)?, source: Source::new(text), last_use: None })
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Scripts {
    by_sha: BTreeMap<Sha, Script>,
    /// Exactly the scripts that have a `last_use`, by that number: the oldest comes first.
    evictable: BTreeMap<u64, Sha>,
    /// The source text of the scripts in `evictable`.
    evictable_bytes: usize,
    /// The source text of all scripts.
    bytes: usize,
}

impl Scripts {
    /// Finds a script by its digest, in any case.
    pub fn get(&self, digits: &[u8]) -> Option<&Script> {
        let mut sha = Sha::try_from(digits).ok()?;
        sha.make_ascii_lowercase();
        self.by_sha.get(&sha)
    }

    /// Iterates in the order of the digests.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Script> {
        self.by_sha.values()
    }

    /// Whether a script has this `last_use`.
    pub fn has_use(&self, number: u64) -> bool {
        self.evictable.contains_key(&number)
    }

    /// Keeps the script until `SCRIPT FLUSH`.
    pub fn pin(self: &mut Arc<Self>, script: &Script) {
        let known = self.by_sha.get(&script.source.sha);
        let is_pinned = known.is_some_and(|known| known.last_use.is_none());
        if !is_pinned {
            Arc::make_mut(self).insert(Script { last_use: None, ..script.clone() });
        }
    }

    /// Records a use of the script, and evicts the least recently used ones.
    pub fn touch(self: &mut Arc<Self>, script: &Script) {
        let known = self.by_sha.get(&script.source.sha);
        if known.is_some_and(|known| !self.records_use_of(known)) {
            return;
        }
        let last_use = Some(self.next_use());
        let scripts = Arc::make_mut(self);
        scripts.insert(Script { last_use, ..script.clone() });
        scripts.evict();
    }

    fn evict(&mut self) {
        while (self.evictable.len() > EVICTABLE_MAX || self.evictable_bytes > EVICTABLE_BYTES_MAX)
            && let Some((_, oldest)) = self.evictable.pop_first()
        {
            self.remove(&oldest);
        }
    }

    fn next_use(&self) -> u64 {
        self.evictable.last_key_value().map_or(1, |(latest, _)| latest + 1)
    }

    /// Whether a use of this loaded script changes the state: not if it is pinned or recent.
    fn records_use_of(&self, script: &Script) -> bool {
        script.last_use.is_some_and(|last_use| self.next_use() - last_use > RECENT_USES)
    }

    /// Estimates the memory of the pinned scripts.
    #[inline]
    fn pinned_bytes(&self) -> usize {
        let count = self.by_sha.len() - self.evictable.len();
        self.bytes - self.evictable_bytes + count * ITEM_BYTES
    }

    /// Adds or replaces a script. No other script may have its `last_use`.
    pub fn insert(&mut self, script: Script) {
        self.remove(&script.source.sha);
        self.bytes += script.source.text.len();
        if let Some(last_use) = script.last_use {
            let other = self.evictable.insert(last_use, script.source.sha);
            debug_assert!(other.is_none(), "two scripts have the use {last_use}");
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

/// What a library has passed to `redis.register_function`, apart from the callback.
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
            // `Libraries::functions` has a second copy of the name.
            ITEM_BYTES + 2 * function.name.len() + function.description.as_ref().map_or(0, Vec::len)
        };
        ITEM_BYTES + self.functions.iter().map(bytes).sum::<usize>()
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Libraries {
    by_name: BTreeMap<String, Arc<Library>>,
    /// By name in lower case: the library and the index in it.
    functions: BTreeMap<Vec<u8>, (Arc<Library>, usize)>,
    /// The source text of all libraries.
    bytes: usize,
    /// The sum of [`Library::index_bytes`].
    index_bytes: usize,
}

impl Libraries {
    /// Iterates in the order of the names.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Library> {
        self.by_name.values().map(Arc::as_ref)
    }

    /// Finds a function by its name, in any case.
    pub fn function(&self, name: &[u8]) -> Option<(&Library, &FunctionInfo)> {
        let (library, index) = self.functions.get(&name.to_ascii_lowercase())?;
        Some((library, library.functions.get(*index)?))
    }

    /// Adds a library. It consumes `self` because a conflict leaves it half changed.
    pub fn with(mut self, library: Arc<Library>) -> Outcome<Self> {
        if self.by_name.insert(library.name.clone(), library.clone()).is_some() {
            return Err(error!("ERR Library {} already exists", library.name));
        }
        for (index, function) in library.functions.iter().enumerate() {
            let key = function.name.to_ascii_lowercase();
            if self.functions.insert(key, (library.clone(), index)).is_some() {
                return Err(error!("ERR Function {} already exists", one_line(&function.name)));
            }
        }
        self.bytes += library.source.text.len();
        self.index_bytes += library.index_bytes();
        Ok(self)
    }

    /// Returns whether the library existed.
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
            b"eval" => shebang::script_flags(first).ok(),
            b"evalsha" => self.scripts.get(first).map(|script| script.flags),
            _ => self.libraries.function(first).map(|(_, function)| function.flags.flags()),
        };
        flags.is_none_or(|flags| !flags.no_writes)
    }

    /// Whether running a script or function may change the catalog: by loading the script, or by
    /// recording its use. `command` is a form of `EVAL`, `EVALSHA` or `FCALL`.
    pub fn is_changed_by(&self, command: &[u8], first: &[u8]) -> bool {
        let records_use = |script| self.scripts.records_use_of(script);
        match &command.to_ascii_lowercase()[..] {
            b"eval" | b"eval_ro" => self.scripts.get(&sha(first)).is_none_or(records_use),
            b"evalsha" | b"evalsha_ro" => self.scripts.get(first).is_some_and(records_use),
            _ => false,
        }
    }

    /// Changes the catalog as an `EVAL` of `text` would, which has compiled elsewhere.
    #[doc(hidden)]
    pub fn record_use(&mut self, text: &[u8]) {
        if let Ok(script) = Script::new(text) {
            self.scripts.touch(&script);
        }
    }

    /// Returns the text of the loaded script with this digest, in any case.
    pub fn script_text(&self, digest: &[u8]) -> Option<&Bytes> {
        self.scripts.get(digest).map(|script| &script.source.text)
    }

    /// Returns the same scripts with the libraries of `other`.
    #[must_use]
    pub fn with_libraries_of(self, other: &Catalog) -> Catalog {
        Catalog { libraries: other.libraries.clone(), ..self }
    }

    /// Estimates the memory of what stays until it is deleted: all but the scripts that only `EVAL`
    /// has loaded, which have a bound of their own. Equal states give equal results.
    #[inline]
    pub fn retained_bytes(&self) -> u64 {
        (self.scripts.pinned_bytes() + self.libraries.bytes + self.libraries.index_bytes) as u64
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
