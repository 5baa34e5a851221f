//! Starts [`squall_test_bins::kv_raft_performance_test`].

#![forbid(unsafe_code)]

fn main() -> impl std::process::Termination {
    squall_test_bins::kv_raft_performance_test::main(clap::Parser::parse())
}
