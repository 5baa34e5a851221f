//! Sets the linker's options for `libsquall.so`.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    // Raise the number, also in install.sh, when a change breaks programs that are already linked.
    println!("cargo::rustc-link-arg-cdylib=-Wl,-soname,libsquall.so.0");
    // The runtime's threads and signal handlers outlive a `dlclose`.
    println!("cargo::rustc-link-arg-cdylib=-Wl,-z,nodelete");
}
