# shellcheck shell=bash
# What the scripts of packaging/ and tools/release share. They run in the repository's root.

# shellcheck disable=SC2034 # for the scripts
target_dir=$(realpath -m "${CARGO_TARGET_DIR:-target}")

fail() {
    echo "$0: $*" >&2
    exit 1
}

# Prints the script's header, and exits.
usage() {
    sed -n '2,/^[^#]/s/^# \?//p' "$1" >&2
    exit 2
}

# workspace KEY: prints a value of [workspace.package] in Cargo.toml.
workspace() {
    sed -n "/^\[workspace.package\]/,/^$/s/^$1 = \"\(.*\)\"/\1/p" Cargo.toml
}

# need PACKAGE...: installs the Debian packages that are missing.
need() {
    local package missing=() apt=(env DEBIAN_FRONTEND=noninteractive apt-get -qq)
    for package; do
        [ "$(dpkg-query -Wf '${db:Status-Status}' "$package" 2>&1)" = installed ] ||
            missing+=("$package")
    done
    [ ${#missing[@]} != 0 ] || return 0
    [ "$(id -u)" = 0 ] || apt=(sudo "${apt[@]}")
    echo "installing ${missing[*]}" >&2
    "${apt[@]}" update
    quietly "${apt[@]}" -o DPkg::Lock::Timeout=300 install --no-install-recommends "${missing[@]}"
}

# package_crates OPTION...: packages the crates that `cargo publish --workspace` would publish.
package_crates() {
    local excluded
    need jq
    mapfile -t excluded < <(cargo metadata --no-deps --format-version 1 |
        jq -r '.packages[] | select(.publish == []) | "--exclude=\(.name)"')
    cargo package --workspace "${excluded[@]}" "$@"
}

# quietly COMMAND...: prints the command's output only if it fails.
quietly() {
    local output
    output=$("$@" 2>&1) || fail "$* failed:"$'\n'"$output"
}
