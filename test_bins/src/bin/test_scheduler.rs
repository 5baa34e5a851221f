//! Starts [`squall_test_bins::test_scheduler`].

#![forbid(unsafe_code)]

fn main() -> impl std::process::Termination {
    squall_test_bins::test_scheduler::main(clap::Parser::parse())
}
