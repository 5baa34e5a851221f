//! The interposed symbols: thin shims that call the fiber's [`Os`](crate::Os), or libc outside a
//! fiber. Their fast paths do not allocate, log or panic.
//!
//! [`hooked`] lists them, and docs/hooked-calls.md describes each family. Calls inside libc (stdio,
//! the resolver) and inline system calls pass no hook.

#[macro_use]
mod macros;

mod aliases;
pub(crate) mod clones;
mod descriptors;
mod disk;
pub(crate) mod exit;
mod files;
mod handlers;
mod identity;
mod multiplex;
mod numbers;
mod pooled;
mod pthread;
mod queues;
mod signals;
mod sockets;
mod threads;
mod time;

pub(crate) type Symbol = (&'static str, usize);

macro_rules! list {
    ($($module:ident: $($name:ident)*;)*) => {
        [$($((stringify!($name), $module::$name as *const () as usize),)*)*]
    };
}

/// Lists the name and address of every hook.
pub(crate) fn hooked() -> impl Iterator<Item = Symbol> {
    let list = list! {
        aliases: __close __connect __dup2 __fcntl __nanosleep __poll __poll_chk __ppoll_chk __read
            __read_chk __recv_chk __recvfrom_chk __sched_yield __select __send __sigsuspend __wait
            __waitpid __write;
        clones: _Fork __clone clone vfork;
        descriptors: close close_range closefrom dup dup2 dup3 fclose fcntl fcntl64 freopen
            freopen64 ioctl pipe pipe2;
        disk: __open __open64 __open64_2 __open_2 __openat64_2 __openat_2 __pread64 __pread64_chk
            __pread_chk __pwrite64 creat creat64 flock lockf lockf64 open open64 openat openat64
            pread pread64 preadv preadv2 preadv64 preadv64v2 pwrite pwrite64 pwritev pwritev2
            pwritev64 pwritev64v2 splice tee vmsplice;
        exit: pthread_cancel pthread_exit pthread_testcancel thrd_exit;
        files: fdatasync fsync poll ppoll read readv sendfile sendfile64 write writev;
        handlers: __sysv_signal bsd_signal sigaction sigaltstack signal sigset sysv_signal;
        identity: capset nice personality prctl pthread_detach pthread_getaffinity_np
            pthread_getattr_np pthread_getcpuclockid pthread_getname_np pthread_getschedparam
            pthread_setaffinity_np pthread_setname_np pthread_setschedparam pthread_setschedprio
            sched_setaffinity sched_setparam sched_setscheduler setfsgid setfsuid
            setns setpriority thrd_detach unshare;
        multiplex: epoll_pwait epoll_pwait2 epoll_wait pselect select;
        numbers: endmntent epoll_create epoll_create1 eventfd inotify_init inotify_init1 login_tty
            mq_close mq_open signalfd timerfd_create;
        sockets: accept accept4 connect getsockopt recv recvfrom recvmmsg recvmsg send sendmmsg
            sendmsg sendto setsockopt shutdown socket socketpair;
        pooled: copy_file_range fallocate fallocate64 gethostbyaddr gethostbyaddr_r gethostbyname
            gethostbyname2 gethostbyname2_r gethostbyname_r getnameinfo msync pclose
            popen posix_fallocate posix_fallocate64 posix_spawn posix_spawnp sync
            sync_file_range syncfs system;
        pthread: call_once cnd_broadcast cnd_signal cnd_timedwait cnd_wait mtx_lock mtx_timedlock
            mtx_unlock pthread_barrier_wait pthread_clockjoin_np pthread_cond_broadcast
            pthread_cond_clockwait pthread_cond_signal pthread_cond_timedwait pthread_cond_wait
            pthread_join pthread_mutex_clocklock pthread_mutex_lock pthread_mutex_timedlock
            pthread_mutex_trylock pthread_mutex_unlock pthread_once pthread_rwlock_clockrdlock
            pthread_rwlock_clockwrlock pthread_rwlock_rdlock pthread_rwlock_timedrdlock
            pthread_rwlock_timedwrlock pthread_rwlock_trywrlock pthread_rwlock_unlock
            pthread_rwlock_wrlock pthread_spin_lock pthread_timedjoin_np sem_clockwait sem_post
            sem_timedwait sem_wait thrd_join thrd_sleep thrd_yield;
        queues: mq_receive mq_send mq_timedreceive mq_timedsend msgrcv msgsnd semop semtimedop;
        signals: pthread_kill pthread_sigmask pthread_sigqueue raise sigprocmask sigsuspend
            sigtimedwait sigwait sigwaitinfo;
        threads: getaddrinfo ptrace syscall wait wait3 wait4 waitid waitpid;
        time: clock_nanosleep nanosleep sched_yield sleep usleep;
    };
    // On aarch64 glibc has `__send` only for old programs, so no new one exports it.
    list.into_iter().filter(|(name, _)| cfg!(target_arch = "x86_64") || *name != "__send")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::ffi::CString;
    use std::path::Path;

    /// Finds the names of the hooks in the sources of this folder.
    fn defined() -> BTreeSet<String> {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/symbols");
        let mut names = BTreeSet::new();
        for entry in std::fs::read_dir(folder).expect("the sources are there") {
            let path = entry.expect("a folder can be listed").path();
            if path.ends_with("mod.rs") {
                continue;
            }
            let text = std::fs::read_to_string(path).expect("a source");
            let definitions = text.split("#[cfg_attr(not(fiberize), unsafe(no_mangle))]").skip(1);
            names.extend(definitions.filter_map(|definition| {
                let name = definition.split_once(" fn ")?.1.split('(').next()?;
                (!name.starts_with('$')).then(|| name.to_owned())
            }));
            // An entry of a macro invocation starts with its names, indented by one level.
            let mut in_macro = false;
            for line in text.lines().filter(|line| !line.is_empty()) {
                let Some(entry) = line.strip_prefix("    ") else {
                    in_macro =
                        line.ends_with("!(") || line.ends_with("! {") && !line.contains("->");
                    continue;
                };
                if in_macro
                    && entry.starts_with(|c: char| c.is_ascii_lowercase() || c == '_')
                    && !entry.starts_with("static ")
                {
                    let head = entry.trim_start_matches("fn ").split(['(', '=']).next().unwrap();
                    names.extend(head.split_whitespace().map(str::to_owned));
                }
            }
        }
        names
    }

    #[test]
    fn the_list_has_all_definitions_and_nothing_else() {
        let listed: BTreeSet<String> =
            super::hooked().map(|(name, _)| name).chain(["__send"]).map(str::to_owned).collect();
        assert_eq!(listed, defined());
    }

    #[test]
    #[cfg_attr(fiberize, ignore = "this build exports no hooks")]
    fn every_hook_is_live_in_this_process() {
        for (name, address) in super::hooked() {
            let c_name = CString::new(name).expect("a name has no NUL");
            // SAFETY: a C string; dlsym only looks it up.
            let found = unsafe { libc::dlsym(libc::RTLD_DEFAULT, c_name.as_ptr()) } as usize;
            assert_eq!(found, address, "{name} resolves to another function");
        }
    }
}
