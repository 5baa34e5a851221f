//! Selects the variant of the hooks that `hook/src/fiberize.rs` describes.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-cfg=fiberize");
}
