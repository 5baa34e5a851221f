//! `squall-bench store_bench`, for `cargo run -p squall-perf --bin store_bench`.

#![forbid(unsafe_code)]

fn main() -> std::process::ExitCode {
    squall_perf::main()
}
