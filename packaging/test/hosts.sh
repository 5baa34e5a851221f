# shellcheck shell=bash
# Sets up the networks of three hosts, 10.0.0.1 to 10.0.0.3, without a route to anything else.
# Sourced by the tests that packaging/test/run starts in namespaces of their own.
. packaging/common.sh
[ $$ = 1 ] || fail "start this test with packaging/test/run"
work=$(mktemp -dp "${scratch:?}")

mount -t tmpfs tmpfs /run
# Only the test's own cgroups are visible.
[ -z "${cgroup:-}" ] || mount --bind "$cgroup" /sys/fs/cgroup
ip link set lo up
ip link add switch up type bridge
ip address add 10.0.0.254/24 dev switch
for id in 1 2 3; do
    ip netns add host$id
    ip link add port$id up master switch type veth peer name eth0 netns host$id
    ip -n host$id address add 10.0.0.$id/24 dev eth0
    ip -n host$id link set eth0 up
    ip -n host$id link set lo up
done

# overlay ROOT NAME: makes $work/NAME a writable copy of ROOT.
overlay() {
    mkdir "$work/$2"{,.upper,.work}
    mount -t overlay -o "lowerdir=$1,upperdir=$work/$2.upper,workdir=$work/$2.work" none "$work/$2"
}

# eventually COMMAND...: repeats the command until it succeeds.
eventually() {
    local deadline=$((SECONDS + 90))
    until "$@" >"$work/attempt" 2>&1; do
        ((SECONDS < deadline)) || fail "$* still fails: $(cat "$work/attempt")"
        sleep 0.3
    done
}

# fails COMMAND...: unlike `!`, ends a script that has `set -e`.
fails() {
    ! "$@" >/dev/null 2>&1 || { echo "$* has succeeded" >&2 && false; }
}

# prints PATTERN COMMAND...
prints() {
    local output
    output=$("${@:2}" 2>&1) || true
    grep -qE -- "$1" <<<"$output" || { echo "${*:2} did not print $1, but: $output" >&2 && false; }
}
