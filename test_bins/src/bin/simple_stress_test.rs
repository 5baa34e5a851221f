//! Starts [`squall_test_bins::simple_stress_test`].

#![forbid(unsafe_code)]

fn main() -> impl std::process::Termination {
    squall_test_bins::simple_stress_test::main(clap::Parser::parse())
}
