# `make` builds all programs in release mode into bin/, and `make bin/test_hook` only that one.
# Both need only Rust and a C compiler.
PROGRAMS = test_hook test_iomanager test_scheduler simple_stress_test fiber_stress_test \
	conn_pool_test io_speed_test kv_raft_performance_test squall-test kvserver kvctl \
	squall-profile squall-doctor sim squall-bench runtime_bench store_bench micro_bench \
	bench_squall fiberize
# Subcommands of squall-bench that also start under their own names.
BENCHES = tier_bench backups_bench bench_threads bench_epoll bench_load bench_store_load \
	comprehensive_performance_test

.PHONY: all run check test test-long test-upgrade test-scenarios compat differential million \
	connections models arm64 allocators glibc soak sim scenarios planted bench bench-runtime \
	bench-store bench-page bench-backups bench-cores bench-partitions bench-placement instructions \
	perf clean console install-c tuned deb release fiberize FORCE

# The excluded package has the test programs a second time.
WORKSPACE = --workspace --exclude squall-test-bins-by-name
BUILD = tools/build $(WORKSPACE)

all:
	@$(BUILD) --bin test_hook --bin test_iomanager
	@$(BUILD) --bin kvserver --bin kvctl --bin squall-profile
	@$(BUILD)
	@for name in $(BENCHES); do ln -sf squall-bench bin/$$name; done
	@ln -sf sim bin/planted

# Cargo decides what is out of date.
$(addprefix bin/,$(PROGRAMS)): FORCE
	@$(BUILD) --bin $(@F)

bin/libsquall_preload.so: FORCE
	@tools/build --package squall-preload

bin/libsquall_fiberize.so: bin/fiberize

$(addprefix bin/,$(BENCHES)): bin/squall-bench
	@ln -sf squall-bench $@

bin/planted: bin/sim
	@ln -sf sim $@

# What a program starts or loads.
bin/kv_raft_performance_test: bin/kvserver bin/kvctl bin/squall-profile
bin/store_bench bin/tier_bench bin/backups_bench: bin/kvserver bin/kvctl
bin/runtime_bench bin/micro_bench: bin/bench_squall
bin/squall-doctor: bin/libsquall_preload.so
bin/comprehensive_performance_test: all

# Format, lint and unit tests of the crates that differ from HEAD, or from BASE=COMMIT.
check:
	tools/check $(BASE)

run:
	cargo run --release

test:
	cargo test --workspace

# The tests that `make test` ignores because they take long, except those with their own target.
test-long:
	cargo test --workspace --tests -- --ignored --skip scenario:: --skip upgrade::million \
		--skip upgrade::each_node --skip soak_of_the_store

# A million keys that each commit of RELEASED has written are upgraded and split under load.
# A release with partitions is also upgraded during splits; 52d8693 has none.
RELEASED = 52d8693 9930d50
test-upgrade: bin/kvserver
	set -e; for commit in $(RELEASED); do \
		tree=$(CURDIR)/target/$$commit; \
		mkdir -p $$tree; git archive $$commit | tar -x -C $$tree; \
		(cd $$tree && cargo build --release --bin kvserver --target-dir target); \
		SQUALL_RELEASED=$$tree/target/release/kvserver SQUALL_CURRENT=$(CURDIR)/bin/kvserver \
			cargo test --workspace --test cluster -- --ignored --nocapture --test-threads 1 \
			upgrade::million $$(test $$commit = 52d8693 || echo upgrade::each_node); \
	done

# The simulation's scenarios with debug assertions. `make scenarios` is faster, without them.
test-scenarios:
	cargo test --workspace --test scenarios -- --ignored scenario::

# The console in Chromium. Needs Node.js and redis-cli.
console: bin/kvserver bin/kvctl
	kvserver/tests/console/run

# Installs libsquall.so for C and C++, after `make`. Takes PREFIX, LIBDIR and DESTDIR.
install-c:
	hook/c/install.sh

# bin/tuned/kvserver and kvctl, with profile-guided optimization. Compiles the server twice.
tuned:
	built=$$(packaging/tuned) && install -D -t bin/tuned "$$built/kvserver" "$$built/kvctl"

# Debian packages for amd64 and arm64, into target/dist. `make deb DEB=amd64` builds one.
deb:
	packaging/deb $(DEB)

# Checks, builds and tags a release: `make release VERSION=1.2.3`.
release:
	tools/release $(VERSION)

# Coverage-guided fuzzing of the parsers: the seconds for each, then optionally their names.
.PHONY: fuzz
FUZZ = 600
fuzz:
	fuzz/build --features server && fuzz/run $(FUZZ)

# Compares the public API with each release; see docs/crates.md.
.PHONY: api-check
api-check:
	python3 -B compat/api/check.py

# Real programs on threads and under fiberize.
fiberize: all
	compat/fiberize/fetch && compat/fiberize/compare.py && compat/fiberize/conformance.py

# Real crates against real servers, in fibers. A server that is not installed is a SKIPPED line.
compat:
	cargo test --manifest-path compat/Cargo.toml

# Records the replies in kvserver/transcripts/; see docs/testing.md.
.PHONY: transcripts
transcripts:
	judges=$$(compat/redis/judges.py) && export PATH="$$judges:$$PATH" SQUALL_RECORD=1 && \
	cargo test -p squall-kvserver-core --lib store_transcripts && \
	cargo test -p squall-kvserver --test in_process connection_transcripts

# Comparisons with redis-server; see compat/redis/README.md. REDIS="..." passes options.
.PHONY: redis-suite redis-py-suite redis-differential redis-applications redis-benchmark
.PHONY: redis-failover redis-discovery redis-growth redis-table
redis-suite: all
	compat/redis/tcl_suite.py $(REDIS)

redis-py-suite: all
	compat/redis/py_suite.py $(REDIS)

redis-differential: all
	compat/redis/differential.py --seed $$(date +%s) --seconds 300 $(REDIS)

redis-table: all
	compat/redis/table.py $(REDIS)

redis-applications: all
	compat/redis/applications.py $(REDIS)

redis-failover: all
	compat/redis/failover.py $(REDIS)

redis-discovery: all
	compat/redis/discovery.py $(REDIS)

redis-growth: all
	compat/redis/growth.py $(REDIS)

redis-benchmark: all
	compat/redis/benchmark.py $(REDIS)

# Every hooked call, on a thread without hooks and in fibers with them, compared.
differential:
	cargo test -p squall-hook --test differential

# A million sleeping fibers, with private and with shared thread-locals. Takes about 10 GB.
million: bin/bench_squall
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

# On x86_64 Debian: lints and builds for ARM64, and tests the runtime and the store in qemu.
arm64:
	tools/arm64/run

# The runtime's tests under jemalloc, tcmalloc and mimalloc, or on newer versions of glibc.
allocators glibc:
	tools/runtime-tests $@

# An hour of mixed load under jemalloc (Debian's libjemalloc2). Fails if memory or descriptors grow.
soak:
	cargo build -p squall-hook --example soak
	LD_PRELOAD=libjemalloc.so.2 target/debug/examples/soak

# Five nodes under faults that overlap; see docs/testing.md. Needs root.
.PHONY: soak-store
MINUTES = 120
soak-store:
	SQUALL_SOAK_MINUTES=$(MINUTES) \
		cargo test --release -p squall-kvserver --test soak -- --ignored --nocapture

# Simulated clusters with faults: fixed seeds, then new ones. `make sim SIM="--time 3600s"`.
SIM = --time 120s
sim: bin/sim
	bin/sim --seeds 1..300 --profile all --jobs 2
	bin/sim --seeds fresh --profile all --jobs 2 $(SIM)

# Each scenario of the simulation, with the first seeds. `make scenarios SEEDS=1..50` runs more.
SEEDS = 1..2
scenarios: bin/sim
	for file in sim/cluster/scenarios/*.txt; do \
		echo "$$file"; \
		report=$$(bin/sim --scenario $$file --seeds $(SEEDS) --length 22s --jobs 2) || \
			{ echo "$$report"; exit 1; }; \
	done

# Finds the planted bugs: the table in sim/README.md. `make planted PLANTED=early-read` for one.
# It shares the dependencies with `make`, and runs a copy, which no other build replaces.
planted:
	cargo build --release $(WORKSPACE) --bin sim --features squall-sim-cluster/planted-bugs
	install -D "$${CARGO_TARGET_DIR:-target}/release/sim" target/planted/sim
	target/planted/sim planted --jobs 2 $(PLANTED)

# Benchmarks against other systems, into perf/results. `make bench-store BENCH="--only write-64"`.
bench: bench-runtime bench-store

# The target folder is named because bin/runtime_bench looks for the peers' programs there.
PEERS = cargo build --release --manifest-path perf/peers/Cargo.toml --target-dir perf/peers/target
bench-runtime: bin/runtime_bench bin/fiberize
	$(PEERS)
	$(PEERS) -p bench_open_coroutine || echo "SKIPPED: open-coroutine does not build here"
	if command -v go >/dev/null; then cd perf/peers/go && go build -o ../target/release/bench_go .; \
		else echo "SKIPPED: Go is not installed"; fi
	bin/runtime_bench --out perf/results $(BENCH)

# Debian has etcd-server and redis-server; compat/redis/judges.py installs Redis 8 and Valkey 9.
bench-store: bin/store_bench
	bin/store_bench --out perf/results $(BENCH)

# Measures what perf/store.md and the READMEs show of the store, and renews their tables.
bench-page: bin/store_bench
	bin/store_bench --page --out perf/results --renew perf/store.md,README.md,README.zh-CN.md \
		$(BENCH)

# Measures what this machine's cores, or CORES of them, give a store that was never split, beside
# Redis 8 and Valkey 9. Renews the tables and the plot of perf/cores.md.
CORES ?= $(shell n=$$(nproc); echo $$((n < 2 ? 2 : n > 64 ? 64 : n)))
bench-cores: bin/store_bench
	compat/redis/judges.py || echo "SKIPPED: Redis 8 and Valkey 9 cannot be installed"
	bin/store_bench --cores $(CORES) --plot perf/cores.svg --renew perf/cores.md $(BENCH)

# Measures what partitions gain and cost, and renews the tables of perf/partitions.md. The largest
# node has a partition and a worker for each core, or PARTITIONS of them.
PARTITIONS ?= $(shell n=$$(nproc); echo $$((n < 2 ? 2 : n > 63 ? 63 : n)))
bench-partitions: bin/store_bench
	bin/store_bench --partitions $(PARTITIONS) --renew perf/partitions.md $(BENCH)

# Measures growth from 3 to 6 nodes and moves of replicas, and renews perf/placement.md.
bench-placement: bin/store_bench
	bin/store_bench --placement --renew perf/placement.md $(BENCH)

# Measures the archive and a standby site, and renews the tables of perf/backups.md.
bench-backups: bin/kvserver bin/kvctl bin/squall-bench
	bin/squall-bench backups_bench --renew perf/backups.md $(BENCH)

# Compares instruction counts with the recorded ones. Needs valgrind; takes 4 minutes.
# `make instructions BENCH=--renew` records them.
instructions: bin/micro_bench bin/kvserver
	bin/micro_bench --instructions $(BENCH)

perf: bin/runtime_bench
	perf record -F 499 --call-graph fp -o target/perf.data \
		bin/runtime_bench --quick --runtimes squall
	perf report -i target/perf.data --no-children --stdio | head -60

clean:
	cargo clean && rm -rf bin compat/target fuzz/target perf/peers/target
