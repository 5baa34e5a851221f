//! Starts [`squall_test_bins::test_hook`].

#![forbid(unsafe_code)]

fn main() -> impl std::process::Termination {
    squall_test_bins::test_hook::main(clap::Parser::parse())
}
