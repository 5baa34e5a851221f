//! Libraries in C that are loaded and unloaded while fibers run.

use squall_fiber::spawn;
use squall_hook as _;
use squall_iomanager::IoManager;
use std::ffi::{CString, c_void};
use std::process::Command;

struct Plugin(*mut c_void);

impl Plugin {
    /// Returns the library and its function `call`.
    fn load(code: &str) -> (Self, extern "C" fn() -> i32) {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("plugin.c"), code).unwrap();
        let arguments =
            ["-shared", "-fPIC", "-O2", "-ftls-model=initial-exec", "-Wl,-z,lazy", "plugin.c"];
        assert!(
            Command::new("cc").args(arguments).current_dir(&folder).status().unwrap().success()
        );
        let path = CString::new(folder.path().join("a.out").to_str().unwrap()).unwrap();
        // SAFETY: the library has a function of this name and type.
        unsafe {
            let library = libc::dlopen(path.as_ptr(), libc::RTLD_LAZY);
            assert!(!library.is_null());
            (
                Self(library),
                std::mem::transmute::<*mut c_void, extern "C" fn() -> i32>(libc::dlsym(
                    library,
                    c"call".as_ptr(),
                )),
            )
        }
    }
}

impl Drop for Plugin {
    fn drop(&mut self) {
        // SAFETY: the tests do not call it any more.
        unsafe { libc::dlclose(self.0) };
    }
}

fn in_fiber(body: fn()) {
    IoManager::new(1, false).unwrap().spawn(body).join().unwrap();
}

#[test]
fn static_thread_locals_start_right_in_old_new_and_reused_blocks() {
    in_fiber(|| {
        for first in [41, 0, 7] {
            let (_plugin, call) = Plugin::load(&format!(
                "static __thread int n = {first}; int call(void) {{ return n++; }}"
            ));
            assert_eq!([call(), call()], [first, first + 1]);
            assert_eq!(
                [(); 3].map(|()| spawn(move || call())).map(|fiber| fiber.join().unwrap()),
                [first; 3]
            );
        }
    });
}

#[test]
fn library_from_before_the_first_fiber_may_be_unloaded() {
    squall_test_support::in_own_process(|| {
        let (plugin, call) =
            Plugin::load("static __thread int n = 41; int call(void) { return ++n; }");
        assert_eq!(
            std::thread::spawn(move || spawn(move || call()).join().unwrap()).join().unwrap(),
            42
        );
        drop(plugin);
        (0..40).for_each(|_| spawn(|| ()).join().unwrap());
    });
}

#[test]
fn fiber_suspends_again_after_a_handler_has_jumped_out() {
    in_fiber(|| {
        let (_plugin, call) = Plugin::load(
            "#include <setjmp.h>\n#include <signal.h>\nstatic sigjmp_buf back;
             static void jump(int signal) { siglongjmp(back, 1); }
             int call(void) {
                 if (sigsetjmp(back, 1)) return signal(SIGUSR1, SIG_DFL) == jump;
                 signal(SIGUSR1, jump);
                 return raise(SIGUSR1);
             }",
        );
        assert_eq!(call(), 1);
        assert!(squall_fiber::with_current(|current| current.unwrap().may_suspend()));
    });
}

#[test]
fn backtrace_crosses_code_without_frame_pointers() {
    in_fiber(|| {
        let (_plugin, call) = Plugin::load(
            "#include <unistd.h>
             __attribute__((noinline)) int inner_in_c(void) { return sleep(3600) + 1; }
             __attribute__((noinline)) int outer_in_c(void) { return inner_in_c() + 1; }
             int call(void) { return outer_in_c() + 1; }",
        );
        let sleeper = spawn(move || call());
        squall_fiber::yield_now();
        let fiber =
            squall_fiber::dump().fibers.into_iter().find(|fiber| fiber.id == sleeper.fiber().id());
        sleeper.cancel();
        sleeper.join().unwrap();
        let backtrace = fiber.unwrap().backtrace.unwrap();
        let in_c = backtrace.addresses().filter(|address| address.abs_diff(call as usize) < 4096);
        assert_eq!((in_c.count(), backtrace.is_complete()), (3, true));
    });
}
