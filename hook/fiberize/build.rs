//! Compiles the one function that Rust cannot express.

fn main() {
    println!("cargo::rerun-if-changed=src/exit_point.c");
    cc::Build::new().file("src/exit_point.c").compile("exit_point");
}
