//! The dynamic linker's lists of threads, and its locks. For `tls/` only.
//!
//! Every block joins the list of threads whose stack the user supplied. For a listed thread the
//! linker initialises the static TLS of a new library, and waits for a lazy symbol lookup before it
//! frees a search scope.

use super::glibc::{field_offset, find_in_modules};
use crate::lock::Lock;
use crate::sys::{self, symbol};

/// glibc's `list_t`: a ring.
#[repr(C)]
pub(super) struct Link {
    next: *mut Link,
    previous: *mut Link,
}

/// A part of glibc's `struct rtld_global`.
#[repr(C)]
struct Lists {
    used: Link,
    user: Link,
    /// Stacks of ended threads, which glibc reuses or unmaps.
    cache: Link,
    cache_bytes: usize,
    in_flight: usize,
    /// glibc's low-level lock has the same three states as ours.
    lock: Lock<()>,
}

pub(super) struct ThreadList {
    lists: *mut Lists,
    /// The owner fields of the locks that `dlopen` and `dl_iterate_phdr` hold.
    loader_owners: Option<[*const i32; 2]>,
}

// SAFETY: the pointers name the linker's global state, which has its own locks.
unsafe impl Send for ThreadList {}
// SAFETY: as above.
unsafe impl Sync for ThreadList {}

impl ThreadList {
    pub(super) fn find() -> Option<Self> {
        let global = symbol(c"_rtld_global")?;
        let used = field_offset(c"_thread_db_rtld_global__dl_stack_used")?;
        let user = field_offset(c"_thread_db_rtld_global__dl_stack_user")?;
        (user - used == size_of::<Link>() as isize).then(|| Self {
            lists: global.wrapping_byte_offset(used).cast(),
            // SAFETY: the lists follow that many bytes of the struct.
            loader_owners: unsafe {
                find_loader_owners(global.cast(), used as usize / size_of::<i32>())
            },
        })
    }

    /// Lists a block: after the listed link `after`, or first.
    ///
    /// # Safety
    /// `link` is the list field of an initialised block that is not listed and is never freed.
    pub(super) unsafe fn insert(&self, link: *mut Link, after: Option<*mut Link>) {
        // SAFETY: glibc changes and walks the list under this lock. A forked child empties it.
        unsafe {
            let _guard = (*self.lists).lock.lock();
            let previous = after.unwrap_or(&raw mut (*self.lists).user);
            let next = (*previous).next;
            link.write(Link { next, previous });
            (*next).previous = link;
            (*previous).next = link;
        }
    }

    /// # Safety
    /// `link` is listed.
    pub(super) unsafe fn remove(&self, link: *mut Link) {
        // SAFETY: as in `insert`.
        unsafe {
            let _guard = (*self.lists).lock.lock();
            unlink(link);
        }
    }

    /// Removes a thread's stack from glibc's cache, if it is there.
    ///
    /// # Safety
    /// The process has one thread.
    pub(super) unsafe fn uncache(&self, link: *mut Link) {
        // SAFETY: by the contract nothing else uses the ring.
        unsafe {
            let head = &raw mut (*self.lists).cache;
            let ring = core::iter::successors(Some((*head).next), |at| Some((**at).next));
            if ring.take_while(|at| *at != head).any(|at| at == link) {
                unlink(link);
            }
        }
    }

    pub(super) fn is_loader_locked_by(&self, thread_id: i32) -> bool {
        // SAFETY: the fields live as long as the process.
        self.loader_owners
            .iter()
            .flatten()
            .any(|owner| unsafe { owner.read_volatile() } == thread_id)
    }
}

/// # Safety
/// `link` is in a ring that no other thread uses meanwhile.
unsafe fn unlink(link: *mut Link) {
    // SAFETY: by the contract.
    unsafe {
        (*(*link).next).previous = (*link).previous;
        (*(*link).previous).next = (*link).next;
    }
}

/// Searches for the recursive mutex that `dl_iterate_phdr` holds. That of `dlopen` precedes it.
///
/// # Safety
/// `global` has `ints` readable integers.
unsafe fn find_loader_owners(global: *const i32, ints: usize) -> Option<[*const i32; 2]> {
    const MUTEX_INTS: usize = size_of::<libc::pthread_mutex_t>() / size_of::<i32>();
    const OWNER_TO_KIND: usize = 2;
    let thread_id = sys::thread_id();
    // SAFETY: by the contract.
    let read = |index| unsafe { global.add(index).read_volatile() };
    let is_recursive = |owner| read(owner + OWNER_TO_KIND) == libc::PTHREAD_MUTEX_RECURSIVE;
    let is_it = |owner: &usize| {
        read(*owner) == thread_id && is_recursive(*owner) && is_recursive(owner - MUTEX_INTS)
    };
    let owner = find_in_modules(|_| (MUTEX_INTS..ints - OWNER_TO_KIND).rfind(is_it))?;
    Some([owner - MUTEX_INTS, owner].map(|index| global.wrapping_add(index)))
}
