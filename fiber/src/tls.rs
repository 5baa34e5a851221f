//! Private thread-local storage: what makes a fiber a thread to every crate and to libc.
//!
//! A [`TlsBlock`] is a whole thread control block with static TLS and dtv. As in `pthread_create` the memory is ours, and the dynamic
//! linker's own `_dl_allocate_tls` makes a thread's block of it. A worker points the CPU's thread pointer at a fiber's block
//! while the fiber runs, so every `thread_local!`, `errno` and `pthread_self()` inside is the fiber's own, and stays
//! right when the fiber continues on another worker, because the block goes along.
//!
//! What is filled in by hand, and what fails without it:
//! - the self pointers: every `fs:0` access and `pthread_self()`;
//! - the stack-protector canary and the pointer guard: C code checks its own frames against them;
//! - `multiple_threads`: glibc would skip its atomics and corrupt the heap;
//! - a pseudo thread id: recursive pthread mutexes of two fibers would take each other for their own;
//! - the robust-mutex list head: it must point at itself, or the first robust mutex dereferences null;
//! - the link in glibc's list of threads: a forked child takes its thread out of that list, and would dereference null;
//! - the rseq area: `sched_getcpu()` would report CPU 0 for ever.
//!
//! Blocks are pooled, first by worker, then by process. On reuse the images of the executable and its libraries are reset, libc's own is not: the malloc
//! cache lives there and glibc 2.36 exports no way to free it, so a fresh block per fiber would grow the heap for ever.
//! What a block has gained for libraries loaded later (`dlopen`) is freed, as when a thread ends.
//!
//! Where any of it is missing, [`support`] says why, and fibers share their worker's thread-locals.

use crate::arch;
use crate::arena;
use crate::heap;
use crate::lock::Lock;
use crate::sys;
use core::ffi::{CStr, c_char, c_int, c_void};
use core::num::NonZeroUsize;
use core::ops::Range;
use core::sync::atomic::{AtomicI32, AtomicUsize, Ordering};
use std::sync::OnceLock;

type AllocateTls = unsafe extern "C" fn(*mut c_void) -> *mut c_void;
type Plain = unsafe extern "C" fn();

/// glibc's `(locale_t) -1`: the locale that `setlocale` sets.
const LC_GLOBAL_LOCALE: libc::locale_t = usize::MAX as libc::locale_t;

/// Pseudo thread ids start above any that the kernel gives (`PID_MAX_LIMIT` is 2^22) and stay below the bits of the
/// futex word that pthread mutexes use for flags.
const PSEUDO_THREAD_ID_FIRST: i32 = 0x0800_0000;
const PSEUDO_THREAD_ID_LAST: i32 = 0x1FFF_FFFF;
/// How far from the thread pointer `struct pthread` is searched, in bytes: its size is 2,304 in glibc 2.36.
const PTHREAD_BYTES_MAX: usize = 2304;

/// The mechanism, resolved and measured once.
#[derive(Debug)]
struct Mechanism {
    allocate: AllocateTls,
    layout: Layout,
    ctype_init: Plain,
    call_tls_dtors: Plain,
    /// Offset of the thread id from the thread pointer.
    thread_id_offset: isize,
    /// Offset of the robust-list head from the thread pointer.
    robust_list_offset: isize,
    /// Offset of the link in the list of threads from the thread pointer.
    thread_link_offset: Option<isize>,
    rseq_offset: Option<isize>,
    images: Vec<Image>,
}

/// How much memory a block takes, and where in it the thread pointer points.
#[derive(Debug)]
struct Layout {
    bytes: usize,
    alignment: usize,
    thread_pointer: usize,
}

/// The static TLS of one loaded module, except libc's own.
#[derive(Debug)]
struct Image {
    /// Offset of its storage from the thread pointer.
    offset: isize,
    /// Where the initial values are.
    initial: usize,
    initial_bytes: usize,
    /// Storage beyond the initial values starts as zeroes.
    total_bytes: usize,
}

/// Whether private thread-locals work here, or why not.
///
/// # Errors
/// The reason, in words, when they do not.
pub fn support() -> Result<(), &'static str> {
    mechanism().as_ref().map(|_| ()).map_err(|reason| *reason)
}

fn mechanism() -> &'static Result<Mechanism, &'static str> {
    static MECHANISM: OnceLock<Result<Mechanism, &'static str>> = OnceLock::new();
    MECHANISM.get_or_init(Mechanism::find)
}

impl Mechanism {
    fn find() -> Result<Self, &'static str> {
        if !cfg!(all(target_os = "linux", target_env = "gnu")) {
            return Err("the C library is not glibc");
        }
        if !arch::can_set_thread_pointer() {
            return Err("the kernel does not allow the thread pointer to be set (no FSGSBASE)");
        }
        let allocate = symbol(c"_dl_allocate_tls").ok_or("the dynamic linker exports no _dl_allocate_tls")?;
        let layout = Layout::find().ok_or("libc does not say how large a thread's control block is")?;
        let ctype_init = symbol(c"__ctype_init").ok_or("libc exports no __ctype_init")?;
        let call_tls_dtors = symbol(c"__call_tls_dtors").ok_or("libc exports no __call_tls_dtors")?;
        let thread_pointer = arch::thread_pointer();
        // SAFETY: the symbols were found under glibc's names for these functions, whose signatures are those that glibc's
        // own pthread code calls them with.
        let (allocate, ctype_init, call_tls_dtors) = unsafe {
            (
                core::mem::transmute::<*mut c_void, AllocateTls>(allocate),
                core::mem::transmute::<*mut c_void, Plain>(ctype_init),
                core::mem::transmute::<*mut c_void, Plain>(call_tls_dtors),
            )
        };
        let thread_id_offset =
            find_thread_id(thread_pointer).ok_or("the thread id is not where glibc keeps it")?;
        let robust_list_offset =
            find_robust_list(thread_pointer).ok_or("the thread has no robust-mutex list")?;
        Ok(Self {
            allocate,
            ctype_init,
            call_tls_dtors,
            thread_id_offset,
            robust_list_offset,
            // In glibc: the link's two pointers, the thread id, an unused int, a pointer, the robust list. Where the second half
            // is as expected, so is the first.
            thread_link_offset: (robust_list_offset == thread_id_offset + 16)
                .then_some(thread_id_offset - 16),
            // SAFETY: glibc 2.35 and later export this constant as a ptrdiff_t.
            rseq_offset: symbol(c"__rseq_offset").map(|at| unsafe { *(at as *const isize) }),
            images: static_tls_images(thread_pointer, layout.bytes),
            layout,
        })
    }
}

fn symbol(name: &CStr) -> Option<*mut c_void> {
    // SAFETY: `name` is a C string; dlsym only looks it up.
    let address = unsafe { libc::dlsym(libc::RTLD_DEFAULT, name.as_ptr()) };
    (!address.is_null()).then_some(address)
}

/// Scans `struct pthread` for the one word that holds this thread's id.
fn find_thread_id(thread_pointer: usize) -> Option<isize> {
    let id = sys::thread_id();
    let range = if cfg!(target_arch = "aarch64") {
        -(PTHREAD_BYTES_MAX as isize)..0
    } else {
        // The first 0x2c0 bytes are the ABI's header; the thread id is behind it.
        0x2c0..PTHREAD_BYTES_MAX as isize
    };
    range.step_by(4).find(|offset| {
        // SAFETY: the range lies inside this thread's own `struct pthread`.
        unsafe { *(thread_pointer.wrapping_add_signed(*offset) as *const i32) == id }
    })
}

fn find_robust_list(thread_pointer: usize) -> Option<isize> {
    let mut head: usize = 0;
    let mut bytes: usize = 0;
    // SAFETY: get_robust_list writes the calling thread's list head and its length through the two pointers.
    let result = unsafe {
        sys::raw_syscall(
            libc::SYS_get_robust_list,
            [0, (&raw mut head) as i64, (&raw mut bytes) as i64, 0, 0, 0],
        )
    };
    let offset = head.wrapping_sub(thread_pointer) as isize;
    (result == 0 && head != 0 && offset.unsigned_abs() < PTHREAD_BYTES_MAX).then_some(offset)
}

/// The static TLS of every module loaded so far, but for libc and the dynamic linker.
fn static_tls_images(thread_pointer: usize, static_bytes: usize) -> Vec<Image> {
    struct Search {
        thread_pointer: usize,
        static_bytes: usize,
        images: Vec<Image>,
    }
    unsafe extern "C" fn visit(info: *mut libc::dl_phdr_info, _size: usize, data: *mut c_void) -> c_int {
        // SAFETY: the dynamic linker passes a valid description, and `data` is the search below.
        let (info, search) = unsafe { (&*info, &mut *(data as *mut Search)) };
        // SAFETY: the name is a C string of the linker's.
        let name = unsafe { CStr::from_ptr(info.dlpi_name as *const c_char) }.to_bytes();
        let file = name.rsplit(|b| *b == b'/').next().unwrap_or(name);
        if file.starts_with(b"libc.so") || file.starts_with(b"libc-") || file.starts_with(b"ld-linux") {
            return 0;
        }
        // SAFETY: the linker describes `dlpi_phnum` program headers at `dlpi_phdr`.
        let headers = unsafe { core::slice::from_raw_parts(info.dlpi_phdr, info.dlpi_phnum as usize) };
        let Some(header) = headers.iter().find(|header| header.p_type == libc::PT_TLS) else { return 0 };
        let storage = info.dlpi_tls_data as usize;
        // Null: this thread has not touched the module's TLS, so it is dynamic and comes and goes with the dtv.
        let offset = storage.wrapping_sub(search.thread_pointer) as isize;
        let is_static = storage != 0 && offset.unsigned_abs() <= search.static_bytes;
        if is_static {
            search.images.push(Image {
                offset,
                initial: (info.dlpi_addr as usize).wrapping_add(header.p_vaddr as usize),
                initial_bytes: header.p_filesz as usize,
                total_bytes: header.p_memsz as usize,
            });
        }
        0
    }
    let mut search = Search { thread_pointer, static_bytes, images: Vec::new() };
    // SAFETY: the callback gets the search it expects, which outlives the call.
    unsafe { libc::dl_iterate_phdr(Some(visit), (&raw mut search).cast()) };
    search.images
}

impl Layout {
    /// As glibc lays out a thread's block (`_dl_determine_tlsoffset`).
    fn find() -> Option<Self> {
        let (mut static_bytes, mut alignment) = (0usize, 0usize);
        // SAFETY: glibc keeps both for others: a 32-bit number for debuggers, and for sanitizers a function, which writes through its two
        // pointers.
        let control_bytes = unsafe {
            let info = symbol(c"_dl_get_tls_static_info")?;
            core::mem::transmute::<*mut c_void, unsafe extern "C" fn(*mut usize, *mut usize)>(info)(
                &mut static_bytes,
                &mut alignment,
            );
            *symbol(c"_thread_db_sizeof_pthread")?.cast::<u32>() as usize
        };
        if cfg!(target_arch = "aarch64") {
            // `struct pthread` comes first, and is not counted.
            let thread_pointer = control_bytes.next_multiple_of(alignment);
            Some(Self { bytes: thread_pointer + static_bytes, alignment, thread_pointer })
        } else {
            // It comes last.
            let thread_pointer = static_bytes.checked_sub(control_bytes)?;
            Some(Self { bytes: static_bytes, alignment, thread_pointer })
        }
    }
}

/// One fiber's thread control block, static TLS and dtv.
#[derive(Debug)]
pub(crate) struct TlsBlock {
    thread_pointer: NonZeroUsize,
}

/// `Inner::prefetch_what_it_runs_on` reads it so.
const _: () = assert!(size_of::<Option<TlsBlock>>() == size_of::<usize>());

/// What no worker keeps for itself.
static POOL: Lock<heap::Vec<TlsBlock>> = Lock::new(heap::vec());
/// Blocks that move between a worker and the pool at a time.
const BATCH: usize = 64;
/// The most free blocks that a worker keeps.
const CACHE_BLOCKS_MAX: usize = 2048;
/// Thread ids that a worker takes at a time.
const THREAD_IDS: i32 = 256;

/// One worker's free blocks and unused thread ids, taken without a lock.
pub(crate) struct TlsCache {
    blocks: heap::Vec<TlsBlock>,
    thread_ids: Range<i32>,
}

impl TlsCache {
    pub(crate) const fn new() -> Self {
        Self { blocks: heap::vec(), thread_ids: 0..0 }
    }

    /// A block as a new thread would find it, reused or fresh. `None` without [`support`] or without memory.
    #[inline]
    pub(crate) fn acquire(&mut self) -> Option<TlsBlock> {
        let mechanism = mechanism().as_ref().ok()?;
        if self.blocks.is_empty() {
            let mut pool = POOL.lock();
            let keep = pool.len().saturating_sub(BATCH);
            self.blocks.extend(pool.drain(keep..));
        }
        let block = match self.blocks.pop() {
            Some(block) => {
                // SAFETY: a pooled block belongs to nobody else, and no thread runs on it.
                unsafe { block.reset_images(mechanism) };
                block
            }
            None => TlsBlock::allocate(mechanism)?,
        };
        self.identify(&block, mechanism);
        Some(block)
    }

    fn identify(&mut self, block: &TlsBlock, mechanism: &Mechanism) {
        let id = self.thread_ids.next().unwrap_or_else(|| {
            self.thread_ids = take_thread_ids();
            self.thread_ids.next().expect("a range of ids is not empty")
        });
        // SAFETY: the offset was found by looking at glibc's own field, and no thread runs on the block that would have an id yet.
        unsafe { *block.at::<i32>(mechanism.thread_id_offset) = id };
    }

    /// Makes the block on which the caller runs what a new thread would find, after [`finish_thread`]. The caller has no thread-locals until
    /// [`start_thread`].
    #[inline]
    pub(crate) fn renew(&mut self, block: &TlsBlock) {
        let Ok(mechanism) = mechanism() else { return };
        block.free_dynamic_storage();
        // SAFETY: the thread has ended, and what it runs until the next one begins keeps nothing in the images.
        unsafe { block.reset_images(mechanism) };
        self.identify(block, mechanism);
    }

    /// Takes a block back after its fiber has ended and [`finish_thread`] has run.
    #[inline]
    pub(crate) fn release(&mut self, block: TlsBlock) {
        block.free_dynamic_storage();
        self.blocks.push(block);
        if self.blocks.len() > CACHE_BLOCKS_MAX {
            let keep = self.blocks.len() - BATCH;
            POOL.lock().extend(self.blocks.drain(keep..));
        }
    }
}

impl Drop for TlsCache {
    /// The worker has ended; others use its blocks.
    fn drop(&mut self) {
        POOL.lock().append(&mut self.blocks);
    }
}

fn take_thread_ids() -> Range<i32> {
    static NEXT: AtomicI32 = AtomicI32::new(PSEUDO_THREAD_ID_FIRST);
    let mut first = NEXT.fetch_add(THREAD_IDS, Ordering::Relaxed);
    if !(PSEUDO_THREAD_ID_FIRST..=PSEUDO_THREAD_ID_LAST - THREAD_IDS).contains(&first) {
        // After 400 million fibers the ids start again; a collision needs a fiber that lived through all of them.
        NEXT.store(PSEUDO_THREAD_ID_FIRST + THREAD_IDS, Ordering::Relaxed);
        first = PSEUDO_THREAD_ID_FIRST;
    }
    first..first + THREAD_IDS
}

impl TlsBlock {
    fn allocate(mechanism: &Mechanism) -> Option<Self> {
        let Layout { bytes, alignment, thread_pointer } = mechanism.layout;
        let memory = arena::take(bytes, alignment)?.as_ptr();
        // SAFETY: zeroed memory of the size, and aligned as, the linker says: as it gets it from `pthread_create`.
        let thread_pointer = unsafe { (mechanism.allocate)(memory.add(thread_pointer).cast()) };
        let block = Self { thread_pointer: NonZeroUsize::new(thread_pointer as usize)? };
        // SAFETY: fresh from the linker, used by nobody yet.
        unsafe { block.fill_header(mechanism) };
        Some(block)
    }

    /// The value for the CPU's thread pointer while the fiber runs.
    pub(crate) fn thread_pointer(&self) -> usize {
        self.thread_pointer.get()
    }

    fn at<T>(&self, offset: isize) -> *mut T {
        self.thread_pointer().wrapping_add_signed(offset) as *mut T
    }

    /// # Safety
    /// The block is fresh from `_dl_allocate_tls` and in use by nobody.
    unsafe fn fill_header(&self, mechanism: &Mechanism) {
        #[cfg(target_arch = "x86_64")]
        // SAFETY: words 0, 2, 5 and 6 of the x86_64 TCB are self, self, canary and pointer guard, and the int at byte 24 is
        // `multiple_threads`; the calling thread's own header is the source of what all threads share.
        unsafe {
            let header = self.at::<usize>(0);
            let own = arch::thread_pointer() as *const usize;
            *header = self.thread_pointer();
            *header.add(2) = self.thread_pointer();
            *header.add(5) = *own.add(5);
            *header.add(6) = *own.add(6);
            *self.at::<i32>(24) = 1;
        }
        // SAFETY: the offsets were found in the calling thread's own `struct pthread`, and all threads have the same
        // layout. A robust list is empty when its head points at itself; the word before the head is glibc's back
        // pointer, the word after it the futex offset, which is the same in every thread.
        unsafe {
            let head = self.at::<usize>(mechanism.robust_list_offset);
            let own =
                arch::thread_pointer().wrapping_add_signed(mechanism.robust_list_offset) as *const usize;
            *head = head as usize;
            *head.sub(1) = head as usize;
            *head.add(1) = *own.add(1);
            if let Some(offset) = mechanism.thread_link_offset {
                // Linked to itself: on its own, and safe to take out.
                let link = self.at::<usize>(offset);
                *link = link as usize;
                *link.add(1) = link as usize;
            }
            if let Some(offset) = mechanism.rseq_offset {
                // struct rseq { cpu_id_start, cpu_id, .. }: -1 says "not registered", so glibc asks the kernel.
                *self.at::<i32>(offset) = 0;
                *self.at::<i32>(offset + 4) = -1;
            }
        }
    }

    /// # Safety
    /// Nobody runs on the block.
    unsafe fn reset_images(&self, mechanism: &Mechanism) {
        for image in &mechanism.images {
            // SAFETY: every block has the static images at the same offsets, and the initial values are mapped for as
            // long as the module is; modules with static TLS cannot be unloaded.
            unsafe {
                let storage = self.at::<u8>(image.offset);
                core::ptr::copy_nonoverlapping(image.initial as *const u8, storage, image.initial_bytes);
                core::ptr::write_bytes(
                    storage.add(image.initial_bytes),
                    0,
                    image.total_bytes - image.initial_bytes,
                );
            }
        }
    }

    /// Frees what the dtv names outside the static area: thread-locals of libraries that were loaded later and used here. As the dynamic
    /// linker does when a thread ends; a next use allocates anew.
    fn free_dynamic_storage(&self) {
        // glibc's dtv: entry -1 counts the entries, entry 0 is a generation, then per module { value, to_free }.
        const UNALLOCATED: usize = usize::MAX;
        let dtv_word = if cfg!(target_arch = "aarch64") { 0 } else { 8 };
        // SAFETY: the dtv pointer of a block from `_dl_allocate_tls` is valid as long as the block is, and its first entry says how long
        // it is. What is to be freed came from libc's malloc, and no code of the fiber's runs any more.
        unsafe {
            let dtv = *self.at::<*mut [usize; 2]>(dtv_word);
            let entries = (*dtv.sub(1))[0];
            for module in 1..=entries {
                let entry = dtv.add(module);
                let [_, to_free] = *entry;
                if to_free != 0 {
                    *entry = [UNALLOCATED, 0];
                    libc::free(to_free as *mut c_void);
                }
            }
        }
    }
}

/// What libc does when a thread starts. To be called on the fiber's own block, first thing.
pub(crate) fn start_thread() {
    if let Ok(mechanism) = mechanism() {
        // SAFETY: runs on the fiber's own block, as pthread's start routine does; the last fiber of a pooled block may
        // have left its own locale and errno.
        unsafe {
            (mechanism.ctype_init)();
            libc::uselocale(LC_GLOBAL_LOCALE);
            *libc::__errno_location() = 0;
        }
    }
}

/// What libc does when a thread ends: destructors of thread-locals, then of pthread keys. To be called on the fiber's
/// own block, as the last thing that may run user code.
pub(crate) fn finish_thread() {
    if let Ok(mechanism) = mechanism() {
        // SAFETY: runs on the fiber's own block, once, at its end.
        unsafe { (mechanism.call_tls_dtors)() };
    }
    run_key_destructors();
}

/// glibc's `PTHREAD_KEYS_MAX`.
const KEYS_MAX: usize = 1024;
/// POSIX's `PTHREAD_DESTRUCTOR_ITERATIONS`: destructors may set values again, so often.
const DESTRUCTOR_ROUNDS: usize = 4;
static KEY_DESTRUCTORS: [AtomicUsize; KEYS_MAX] = [const { AtomicUsize::new(0) }; KEYS_MAX];
/// One more than the highest key that there ever was.
static KEYS_END: AtomicUsize = AtomicUsize::new(0);

/// Tells the runtime of a pthread key, so that its destructor runs when a fiber ends: glibc runs destructors only for
/// threads that it started itself. The hook of `pthread_key_create` calls this.
pub fn note_pthread_key(key: u32, destructor: Option<unsafe extern "C" fn(*mut c_void)>) {
    if let Some(slot) = KEY_DESTRUCTORS.get(key as usize) {
        slot.store(destructor.map_or(0, |function| function as usize), Ordering::Release);
        KEYS_END.fetch_max(key as usize + 1, Ordering::Release);
    }
}

/// Forgets a pthread key. The hook of `pthread_key_delete` calls this.
pub fn forget_pthread_key(key: u32) {
    if let Some(slot) = KEY_DESTRUCTORS.get(key as usize) {
        slot.store(0, Ordering::Release);
    }
}

fn run_key_destructors() {
    let mut left = false;
    for _ in 0..DESTRUCTOR_ROUNDS {
        let mut ran = false;
        left = false;
        each_value(|key, value, destructor| {
            if destructor == 0 {
                // Not cleared yet: another key's destructor may look at it.
                left = true;
                return;
            }
            // SAFETY: the destructor is the one that the key's creator registered, called with a value that the fiber itself stored.
            unsafe {
                libc::pthread_setspecific(key, core::ptr::null());
                core::mem::transmute::<usize, unsafe extern "C" fn(*mut c_void)>(destructor)(value);
            }
            ran = true;
        });
        if !ran {
            break;
        }
        // Destructors may set values again.
        left = true;
    }
    if left {
        // SAFETY: takes no memory. Without this the next fiber on these thread-locals would find pointers to what is gone.
        each_value(|key, _, _| unsafe {
            libc::pthread_setspecific(key, core::ptr::null());
        });
    }
}

/// Calls `f` with each key for which the running fiber has a value, the value, and the key's destructor; 0 for none.
fn each_value(mut f: impl FnMut(libc::pthread_key_t, *mut c_void, usize)) {
    for (key, destructor) in KEY_DESTRUCTORS.iter().enumerate().take(KEYS_END.load(Ordering::Acquire)) {
        let key = key as libc::pthread_key_t;
        // SAFETY: takes no memory; a key that is gone has no value.
        let value = unsafe { libc::pthread_getspecific(key) };
        if !value.is_null() {
            f(key, value, destructor.load(Ordering::Acquire));
        }
    }
}
