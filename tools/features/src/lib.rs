//! Has no code: its manifest gives a dependency the same Cargo features in every build.
//!
//! Cargo unites the features of the packages that a command selects, and compiles a crate again,
//! with all that depend on it, for each different set. This package is a default member, and a
//! dev-dependency of the server. So `cargo run`, `make`, `cargo test --workspace` and
//! `cargo test -p squall-kvserver` share what they have built. No published crate depends on it.

#![forbid(unsafe_code)]
