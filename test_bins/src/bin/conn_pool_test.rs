//! Starts [`squall_test_bins::conn_pool_test`].

#![forbid(unsafe_code)]

fn main() -> impl std::process::Termination {
    squall_test_bins::conn_pool_test::main(clap::Parser::parse())
}
