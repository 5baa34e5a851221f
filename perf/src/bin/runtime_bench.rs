//! `squall-bench runtime_bench`, for `cargo run -p squall-perf --bin runtime_bench`.

#![forbid(unsafe_code)]

fn main() -> std::process::ExitCode {
    squall_perf::main()
}
