//! Macros that define and list this crate's hooks.

/// Calls libc's own function, which is resolved on the first call. Needs an `unsafe` block.
macro_rules! call_libc {
    ($name:ident($($argument:ident: $type:ty),*) -> $result:ty) => {{
        use core::sync::atomic::{AtomicPtr, Ordering};
        type Function = unsafe extern "C" fn($($type),*) -> $result;
        static FUNCTION: AtomicPtr<libc::c_void> = AtomicPtr::new(core::ptr::null_mut());
        let mut function = FUNCTION.load(Ordering::Relaxed);
        if function.is_null() {
            let name = concat!(stringify!($name), "\0");
            function = libc::dlsym(libc::RTLD_NEXT, name.as_ptr().cast());
            // The program would also fail without the hooks.
            assert!(!function.is_null(), concat!("libc exports no ", stringify!($name)));
            FUNCTION.store(function, Ordering::Relaxed);
        }
        core::mem::transmute::<*mut libc::c_void, Function>(function)($($argument),*)
    }};
}

/// Defines hooks whose body is a closure. In a simulation it runs with the fiber and its `World`.
/// Elsewhere the hook calls libc.
macro_rules! world_hooks {
    ($(
        $(#[$attribute:meta])*
        fn $name:ident($($argument:ident: $type:ty),* $(,)?) -> $result:ty { $simulated:expr }
    )*) => {$(
        $(#[$attribute])*
        #[unsafe(no_mangle)]
        unsafe extern "C" fn $name($($argument: $type),*) -> $result {
            // SAFETY: libc's function has the hook's signature and gets the caller's arguments.
            let plain = || unsafe { call_libc!($name($($argument: $type),*) -> $result) };
            squall_hook::in_world_or($simulated, plain)
        }
    )*};
}

/// Defines the large-file names, which are plain aliases on 64-bit Linux.
macro_rules! aliases {
    ($($alias:ident = $name:ident($($argument:ident: $type:ty),*) -> $result:ty;)*) => {$(
        #[unsafe(no_mangle)]
        unsafe extern "C" fn $alias($($argument: $type),*) -> $result {
            // SAFETY: the caller's own arguments.
            unsafe { $name($($argument),*) }
        }
    )*};
}

macro_rules! list {
    ($($name:ident)*) => {
        pub(crate) fn symbols() -> impl Iterator<Item = (&'static str, usize)> {
            [$((stringify!($name), $name as *const () as usize),)*].into_iter()
        }
    };
}
