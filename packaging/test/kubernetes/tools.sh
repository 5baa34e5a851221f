# shellcheck shell=bash
# Installs the programs that Debian lacks. For packaging/test/run and packaging/test/kubernetes/run.

# need_conda FOLDER PACKAGE...: installs packages of conda-forge once, and adds them to PATH.
need_conda() {
    local tools=${XDG_CACHE_HOME:-$HOME/.cache}/squall/$1
    if [ ! -e "$tools/complete" ]; then
        command -v micromamba >/dev/null || fail "install micromamba: Debian lacks ${*:2}"
        rm -rf "$tools"
        quietly micromamba create --yes --prefix "$tools" --override-channels \
            --channel conda-forge "${@:2}"
        touch "$tools/complete"
    fi
    PATH=$tools/bin:$PATH
}

need_helm() {
    local version=${HELM_VERSION:-4.2.0}
    need_conda "helm-$version" "kubernetes-helm=$version"
}
