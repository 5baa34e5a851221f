//! Refuses a target on which the runtime cannot work, with one message in place of many errors.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let target = |key| std::env::var(format!("CARGO_CFG_TARGET_{key}")).unwrap_or_default();
    if target("OS") != "linux"
        || target("ENV") != "gnu"
        || !["x86_64", "aarch64"].contains(&&*target("ARCH"))
    {
        println!(
            "cargo::error=Squall cannot run on {}: fibers get their thread-locals from glibc's \
             dynamic linker. Build for x86_64-unknown-linux-gnu or aarch64-unknown-linux-gnu.",
            std::env::var("TARGET").unwrap_or_default()
        );
    } else if std::env::var("CARGO_ENCODED_RUSTFLAGS")
        .is_ok_and(|flags| flags.contains("+crt-static"))
    {
        println!(
            "cargo::error=Squall cannot be linked statically: its hooks and thread-locals need \
             the dynamic linker. Remove `-C target-feature=+crt-static`."
        );
    }
}
