//! Starts [`squall_test_bins::test_iomanager`].

#![forbid(unsafe_code)]

fn main() -> impl std::process::Termination {
    squall_test_bins::test_iomanager::main(clap::Parser::parse())
}
