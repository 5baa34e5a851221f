# What `make arm64` runs inside the virtual machine.
set -e
export SQUALL_TEST_NO_SKIPS=1

for program in tests/*; do
    echo "== $program"
    # The rest of these two needs tools or time that the machine lacks.
    case $program in
    */runtime-*) only=lifecycle:: ;;
    */diagnostics-*) only=dump:: ;;
    *) only= ;;
    esac
    "$program" --quiet --color never $only
done
# A quick run has no programs.
[ -f kvserver ] || exit 0

squall-test test_hook --seconds 3 >/tmp/output
grep '^task2 sleep for 2s$' /tmp/output
squall-test test_iomanager >/tmp/output
grep '^connect success$' /tmp/output
squall-test fiber_stress_test --seconds 1 --fibers 2000
squall-doctor

echo "== three nodes"
kvserver cluster -n 3 -f /tmp/cluster.conf --data /tmp/data >/tmp/log 2>&1 &
cluster=$!
trap 'tail -n 40 /tmp/log' EXIT
# Emulation is slow, so an election may interrupt any request.
ask() {
    for _ in $(seq 60); do kvctl -f /tmp/cluster.conf "$@" 2>>/tmp/log && return; sleep 1; done
    false
}
ask put greeting hello
kill -9 "$(pidof kvserver | tr ' ' '\n' | sort -n | tail -n 1)"
test "$(ask get greeting)" = hello
ask status
kill $cluster
wait $cluster
trap - EXIT
