# shellcheck shell=bash
# Announces a step of `.ci/run` or `.ci/full`, with the time since the script's start.
step() {
    printf '\n== %s (%d:%02d)\n' "$1" $((SECONDS / 60)) $((SECONDS % 60))
}
