//! Omits the debug information from an optimized `kvctl`, of which it would be two thirds. Cargo's
//! profile cannot: it also applies to `kvserver`, whose profiles and backtraces need the lines.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if std::env::var("PROFILE").is_ok_and(|profile| profile == "release") {
        println!("cargo::rustc-link-arg-bin=kvctl=-Wl,--strip-debug");
    }
}
