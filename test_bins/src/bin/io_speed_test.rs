//! Starts [`squall_test_bins::io_speed_test`].

#![forbid(unsafe_code)]

fn main() -> impl std::process::Termination {
    squall_test_bins::io_speed_test::main(clap::Parser::parse())
}
