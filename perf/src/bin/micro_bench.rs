//! `squall-bench micro_bench`, for `cargo run -p squall-perf --bin micro_bench`.

#![forbid(unsafe_code)]

fn main() -> std::process::ExitCode {
    squall_perf::main()
}
