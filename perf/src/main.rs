//! `squall-bench`: all benchmarks in one executable. `make` links their names to it in `bin/`.

#![forbid(unsafe_code)]

fn main() -> std::process::ExitCode {
    squall_perf::main()
}
