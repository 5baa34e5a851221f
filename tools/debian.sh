# Downloads and unpacks Debian packages of other releases and processors. Installs nothing.
# Sourced by the scripts in tools/, which run in the repository's root.

cache=${XDG_CACHE_HOME:-$HOME/.cache}/squall

# unpack FOLDER ARCHITECTURE "SUITE..." PATTERN...: the newest package for each pattern, a regular
# expression for NAME=VERSION. Does nothing if FOLDER exists.
unpack() {
    local folder=$1 architecture=$2 suites=$3 state mirror suite pattern package
    shift 3
    [ -d "$folder" ] && return
    echo "fetching $* ($suites, $architecture)" >&2
    state=$cache/apt/$architecture-${suites// /+}
    mirror=${DEBIAN_MIRROR:-$(grep -rhsoE 'https?://[^ ]+/debian/?( |$)' \
        /etc/apt/sources.list* | sed -n 1p)}
    rm -rf "$folder.part"
    mkdir -p "$state/lists/partial" "$folder.part"
    for suite in $suites; do
        echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg]" \
            "${mirror:?set DEBIAN_MIRROR to the address of a Debian mirror} $suite main"
    done >"$state/sources.list"
    local options=(-qq -oDir::Etc::sourcelist="$state/sources.list"
        -oDir::Etc::sourceparts=/dev/null
        -oDir::State::Lists="$state/lists" -oDir::Cache="$state" -oDir::State::status=/dev/null
        -oAPT::Architecture="$architecture" -oAPT::Architectures::="$architecture"
        -oAPT::Sandbox::User="$(id -un)" -oAcquire::Retries=3)
    apt-get "${options[@]}" update
    /usr/lib/apt/apt-helper cat-file "$state"/lists/*_Packages* |
        awk '/^Package:/ { name = $2 } /^Version:/ { print name "=" $2 }' >"$state/versions"
    for pattern; do
        package=$(grep -E "^$pattern" "$state/versions" | sort -V | tail -n 1) || true
        (cd "$folder.part" &&
            apt-get "${options[@]}" download "${package:?no package matches $pattern}" &&
            dpkg -x ./*.deb . && rm ./*.deb)
    done
    mv "$folder.part" "$folder"
}

# Reads cargo's JSON messages, and prints the paths of the test programs.
test_programs() {
    sed -n 's/.*"executable":"\([^"]*\/deps\/[^"]*\)".*/\1/p'
}
