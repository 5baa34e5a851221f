//! Compiles the exit point, and sets the linker's options for `libsquall.so`.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    const EXIT_POINT: &str = "../fiberize/src/exit_point.c";
    println!("cargo::rerun-if-changed={EXIT_POINT}");
    cc::Build::new().file(EXIT_POINT).compile("exit_point");
    // Raise the number, also in install.sh, when a change breaks programs that are already linked.
    println!("cargo::rustc-link-arg-cdylib=-Wl,-soname,libsquall.so.0");
    // The runtime's threads and signal handlers outlive a `dlclose`.
    println!("cargo::rustc-link-arg-cdylib=-Wl,-z,nodelete");
}
