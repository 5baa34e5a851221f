# shellcheck shell=bash
# Named steps for `.ci/run` and `.ci/full`. A script declares each with `step`, defines its
# function `step_NAME`, and ends with `run_steps "$@"`.
set -euo pipefail
export CARGO_TERM_COLOR=never
# A test that lacks a tool or a permission fails here.
export SQUALL_TEST_NO_SKIPS=1

steps=()
declare -A descriptions

# step NAME DESCRIPTION
step() {
    steps+=("$1")
    descriptions[$1]=$2
}

print_usage() {
    echo "usage: $0 [STEP...]"
    echo "Runs the named steps, or all in this order. Each installs and builds what it needs."
    echo
    for name in "${steps[@]}"; do
        printf '  %-16s %s\n' "$name" "${descriptions[$name]}"
    done
}

# announce TEXT: a heading, with the time since the script's start.
announce() {
    printf '\n== %s (%d:%02d)\n' "$1" $((SECONDS / 60)) $((SECONDS % 60))
}

# is_selected NAME: whether this run has that step.
is_selected() {
    [[ " ${selected[*]} " = *" $1 "* ]]
}

# Runs the steps of the command line, or all, and stops at the first that fails.
run_steps() {
    for name; do
        case $name in -h | --help | --list) print_usage && exit ;; esac
        if [[ ! $name || ! ${descriptions[$name]:-} ]]; then
            { echo "there is no step '$name'" && print_usage; } >&2
            exit 2
        fi
    done
    (($#)) || set -- "${steps[@]}"
    selected=("$@")
    announce "tools"
    install_tools
    trap 'echo "the step failed; repeat it with: $0 $name" >&2' EXIT
    for name; do
        announce "$name: ${descriptions[$name]}"
        # In a subshell, so that a step's variables and traps end with it.
        ("step_${name//-/_}")
    done
    trap - EXIT
    announce "done"
}

# Installs what the smoke runs and the tests use, unless it is there.
install_tools() {
    local command package missing=()
    while read -r command package; do
        command -v "$command" >/dev/null || missing+=("$package")
    done <<'TOOLS'
redis-benchmark redis-tools
redis-server redis-server
etcd etcd-server
valgrind valgrind
curl curl
git git
ip iproute2
openssl openssl
python3 python3
gdb gdb
strace strace
perf linux-perf
c++ g++
cmake cmake
pkg-config pkg-config
groff groff-base
chromium chromium
npm npm
jq jq
promtool prometheus
TOOLS
    python3 -c 'import ensurepip' 2>/dev/null || missing+=(python3-venv)
    ((${#missing[@]} == 0)) || install_packages "${missing[@]}"
    # Redis 8 and Valkey 9, for the benchmark and the comparison of replies.
    compat/redis/judges.py
    # SeaweedFS and rclone, for the tests of backups in S3.
    PATH=$(compat/redis/s3_servers.py):$PATH
}

# install_packages DEBIAN-PACKAGE...
install_packages() {
    echo "installing $*"
    apt-get update -qq
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@" >/dev/null
}
