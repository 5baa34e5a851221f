# `make` builds all programs in release mode into bin/. It needs only Rust and a C compiler.
PROGRAMS = kvserver kvctl sim squall-test squall-bench bench_squall squall-doctor squall-profile \
	libsquall_preload.so fiberize libsquall_fiberize.so
# Subcommands that also start under their own names.
TESTS = test_hook test_iomanager test_scheduler simple_stress_test fiber_stress_test \
	conn_pool_test io_speed_test kv_raft_performance_test
BENCHES = runtime_bench store_bench micro_bench bench_threads bench_epoll bench_load \
	bench_store_load comprehensive_performance_test

.PHONY: all run check test compat differential million connections models arm64 allocators glibc \
	soak sim planted bench bench-runtime bench-store instructions perf clean \
	console install-c deb release fiberize

# Shared libraries need other flags for their dependencies. Built with the programs, they would make
# cargo compile again all that `cargo run --release` has compiled.
LIBRARIES = squall-preload squall-c squall-fiberize squall-fiberize-hooks
all:
	cargo build --release --workspace $(addprefix --exclude ,$(LIBRARIES))
	cargo build --release $(addprefix -p ,$(LIBRARIES))
	mkdir -p bin && cp -f $(addprefix target/release/,$(PROGRAMS)) bin/
	for name in $(TESTS); do ln -sf squall-test bin/$$name; done
	for name in $(BENCHES); do ln -sf squall-bench bin/$$name; done
	ln -sf sim bin/planted

# Format, lint and unit tests of the crates that differ from HEAD, or from BASE=COMMIT.
check:
	tools/check $(BASE)

run:
	cargo run --release

test:
	cargo test --workspace

# The console in Chromium. Needs Node.js and redis-cli.
console: all
	kvserver/tests/console/run

# Installs libsquall.so for C and C++, after `make`. Takes PREFIX, LIBDIR and DESTDIR.
install-c:
	hook/c/install.sh

# Debian packages for amd64 and arm64, into target/dist. `make deb DEB=amd64` builds one.
deb:
	packaging/deb $(DEB)

# Checks, builds and tags a release: `make release VERSION=1.2.3`.
release:
	tools/release $(VERSION)

# Real programs on threads and under fiberize.
fiberize: all
	compat/fiberize/fetch && compat/fiberize/compare.py

# Real crates against real servers, in fibers. A server that is not installed is a SKIPPED line.
compat:
	cargo test --manifest-path compat/Cargo.toml

# Comparisons with redis-server; see compat/redis/README.md. REDIS="..." passes options.
.PHONY: redis-suite redis-py-suite redis-differential redis-applications redis-benchmark
redis-suite: all
	compat/redis/tcl_suite.py $(REDIS)

redis-py-suite: all
	compat/redis/py_suite.py $(REDIS)

redis-differential: all
	compat/redis/differential.py --seed $$(date +%s) --seconds 600 $(REDIS)

redis-applications: all
	compat/redis/applications.py $(REDIS)

redis-benchmark: all
	compat/redis/benchmark.py $(REDIS)

# Every hooked call, on a thread without hooks and in fibers with them, compared.
differential:
	cargo test -p squall-hook --test differential

# A million sleeping fibers, with private and with shared thread-locals. Takes about 10 GB.
million: all
	bin/bench_squall sleep --variant=private --count=1000000 --workers=2
	bin/bench_squall sleep --variant=shared --count=1000000 --workers=2

# The thread-per-connection server of examples/, on fibers, with 10,000 connections at once.
connections:
	cargo build --release --examples
	ulimit -n $$(ulimit -H -n); \
		target/release/examples/echo_fibers 127.0.0.1:7777 & server=$$!; sleep 1; \
		target/release/examples/many_connections 127.0.0.1:7777 10000 10; \
		status=$$?; kill $$server; exit $$status

# The lock-free parts, checked by loom in every order of events.
models:
	RUSTFLAGS="--cfg loom" cargo test --release -p squall-fiber --lib --target-dir target/loom loom

# On x86_64 Debian: lints and builds for ARM64, and tests in VMs with Linux 5.10 and 6.1.
arm64:
	tools/arm64/run

# The runtime's tests under jemalloc, tcmalloc and mimalloc, or on newer versions of glibc.
allocators glibc:
	tools/runtime-tests $@

# An hour of mixed load under jemalloc (Debian's libjemalloc2). Fails if memory or descriptors grow.
soak:
	cargo build -p squall-hook --example soak
	LD_PRELOAD=libjemalloc.so.2 target/debug/examples/soak

# Simulated clusters with faults: fixed seeds, then new ones. `make sim SIM="--time 3600s"`.
SIM = --time 120s
sim: all
	bin/sim --seeds 1..300 --profile all --jobs 2
	bin/sim --seeds fresh --profile all --jobs 2 $(SIM)

# Finds the planted bugs: the table in sim/README.md. `make planted PLANTED=early-read` for one.
planted:
	cargo build --release -p squall-sim-cluster --features planted-bugs \
		--target-dir target/planted
	target/planted/release/sim planted --jobs 2 $(PLANTED)

# Benchmarks against other systems, into perf/results. `make bench-store BENCH="--only write-64"`.
bench: bench-runtime bench-store

# The target folder is named because bin/runtime_bench looks for the peers' programs there.
PEERS = cargo build --release --manifest-path perf/peers/Cargo.toml --target-dir perf/peers/target
bench-runtime: all
	$(PEERS)
	$(PEERS) -p bench_open_coroutine || echo "SKIPPED: open-coroutine does not build here"
	if command -v go >/dev/null; then cd perf/peers/go && go build -o ../target/release/bench_go .; \
		else echo "SKIPPED: Go is not installed"; fi
	bin/runtime_bench --out perf/results $(BENCH)

# etcd and redis-server are Debian's packages of these names.
bench-store: all
	bin/store_bench --out perf/results $(BENCH)

# Compares instruction counts with the recorded ones. Needs valgrind; takes half a minute.
instructions: all
	bin/micro_bench --instructions

perf: all
	perf record -F 499 --call-graph fp -o target/perf.data \
		bin/runtime_bench --quick --runtimes squall
	perf report -i target/perf.data --no-children --stdio | head -60

clean:
	cargo clean && rm -rf bin compat/target perf/peers/target
