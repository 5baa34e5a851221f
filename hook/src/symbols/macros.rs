//! Macros that export functions under libc's names. Add each new name to [`super::hooked`].
//!
//! Invoke those that take `fn` items with parentheses, so that rustfmt formats the items.

/// Defines hooks whose body is a closure. In a fiber it runs with the fiber and its `Os`. Elsewhere
/// the hook calls a second closure, if any, and then the function of the same name in `real.rs`.
macro_rules! fiber_hooks {
    ($(
        $(#[$attribute:meta])*
        fn $name:ident($($argument:ident: $type:ty),* $(,)?) $(-> $result:ty)? {
            |$current:tt, $os:tt| $fiber:expr $(; || $thread:expr)?
        }
    )*) => {$(
        $(#[$attribute])*
        #[cfg_attr(not(fiberize), unsafe(no_mangle))]
        pub(super) unsafe extern "C" fn $name($($argument: $type),*) $(-> $result)? {
            crate::os::in_fiber_or!(
                |$current, $os| $fiber,
                || {
                    $($thread;)?
                    // SAFETY: the caller's own arguments.
                    unsafe { crate::real::$name($($argument),*) }
                }
            )
        }
    )*};
}

/// As `fiber_hooks!`, for the hottest calls. The fiber path has the hook's own signature, so the
/// arguments stay in their registers. A second closure runs on a thread, before libc's function.
macro_rules! hot_hooks {
    ($(fn $name:ident($($argument:ident: $type:ty),*) -> $result:ty {
        |$current:tt, $os:tt| $fiber:expr $(; || $thread:expr)?
    })*) => {$(
        #[cfg_attr(not(fiberize), unsafe(no_mangle))]
        pub(super) unsafe extern "C" fn $name($($argument: $type),*) -> $result {
            /// For a fiber that cannot free its worker.
            #[cold]
            #[inline(never)]
            unsafe extern "C" fn as_thread($($argument: $type),*) -> $result {
                $($thread;)?
                // SAFETY: the caller's own arguments.
                unsafe { crate::real::$name($($argument),*) }
            }
            #[inline(never)]
            unsafe extern "C" fn in_fiber($($argument: $type),*) -> $result {
                // SAFETY: the caller's own arguments.
                let bypass = move || unsafe { as_thread($($argument),*) };
                crate::os::in_fiber(move |$current, $os| $fiber).unwrap_or_else(bypass)
            }
            if crate::os::takes_fiber_path() {
                // SAFETY: the caller's own arguments.
                unsafe { in_fiber($($argument),*) }
            } else {
                $($thread;)?
                // SAFETY: as above.
                unsafe { crate::real::$name($($argument),*) }
            }
        }
    )*};
}

/// Defines hooks whose only unsafe operation is to forward the caller's arguments.
macro_rules! wrappers {
    ($(
        $(#[$attribute:meta])*
        fn $name:ident($($argument:ident: $type:ty),* $(,)?) $(-> $result:ty)? { $($body:tt)* }
    )*) => {$(
        $(#[$attribute])*
        #[cfg(not(fiberize))]
        #[unsafe(no_mangle)]
        pub(super) unsafe extern "C" fn $name($($argument: $type),*) $(-> $result)? {
            // SAFETY: the caller's own arguments go to a function with the same contract.
            unsafe { $($body)* }
        }

        /// `pthread_cancel` unwinds through this variant.
        #[cfg(fiberize)]
        pub(super) unsafe extern "C-unwind" fn $name($($argument: $type),*) $(-> $result)? {
            // SAFETY: as above.
            unsafe { $($body)* }
        }
    )*};
}

/// Defines other names for hooks. On 64-bit Linux the large-file names are such aliases.
macro_rules! aliases {
    ($($alias:ident = $($path:ident)::+($($argument:ident: $type:ty),*) -> $result:ty;)*) => {
        wrappers!($(fn $alias($($argument: $type),*) -> $result { $($path)::+($($argument),*) })*);
    };
}
