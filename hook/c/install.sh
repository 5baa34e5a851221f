#!/bin/sh
# Installs libsquall.so, its headers, its pkg-config and CMake files, and its manual pages.
#
#   hook/c/install.sh [LIBRARY]     default: the result of `cargo build --release -p squall-c`
#   hook/c/install.sh --uninstall
#
# Environment: PREFIX (/usr/local), LIBDIR (PREFIX/lib), DESTDIR (a staging root, for packages).
set -eu
umask 022
here=$(dirname "$0")
prefix=${PREFIX:-/usr/local}
libdir=${LIBDIR:-$prefix/lib}
library=${1:-${CARGO_TARGET_DIR:-$here/../../target}/release/libsquall_c.so}
version=$(sed -n 's/^#define SQUALL_VERSION "\(.*\)"/\1/p' "$here/include/squall.h")
soname=libsquall.so.0

usage() { sed -n '2,7s/^# \?//p' "$0"; }
fail() { echo "$0: $1" >&2; exit 1; }

# Each path is listed once, below. These two functions create or remove it.
case $#:$library in
1:-h | 1:--help) usage; exit ;;
1:--uninstall)
    put() { rm -f "${DESTDIR:-}$2"; }
    symlink() { put "$@"; }
    ;;
[01]:[!-]*)
    [ -f "$library" ] || fail "$library is missing: run cargo build --release -p squall-c"
    put() { install -D -m "${3:-644}" "$1" "${DESTDIR:-}$2"; }
    symlink() { mkdir -p "${DESTDIR:-}${2%/*}" && ln -sf "$1" "${DESTDIR:-}$2"; }
    ;;
*) usage >&2; exit 2 ;;
esac
for folder in "$prefix" "$libdir"; do
    case $folder in /*) ;; *) fail "PREFIX and LIBDIR must be absolute paths: $folder" ;; esac
done

put "$library" "$libdir/libsquall.so.$version" 755
symlink "libsquall.so.$version" "$libdir/$soname"
symlink $soname "$libdir/libsquall.so"
for header in "$here"/include/*; do put "$header" "$prefix/include/${header##*/}"; done

scratch=$(mktemp)
trap 'rm -f "$scratch"' EXIT
cat >"$scratch" <<END
prefix=$prefix
libdir=$libdir
includedir=\${prefix}/include

Name: squall
Description: Blocking C and C++ code on fibers
Version: $version
Cflags: -I"\${includedir}" -fstack-clash-protection
Libs: -L"\${libdir}" -lsquall
END
put "$scratch" "$libdir/pkgconfig/squall.pc"

# The CMake package has only relative paths, so the installed tree can move.
includedir=$(realpath -m --relative-to="${DESTDIR:-}$libdir" "${DESTDIR:-}$prefix/include" |
    sed 's/[|&\\]/\\&/g')
for template in "$here"/cmake/*.in; do
    sed "s|@VERSION@|$version|; s|@SONAME@|$soname|; s|@INCLUDEDIR@|$includedir|" \
        "$template" >"$scratch"
    put "$scratch" "$libdir/cmake/Squall/$(basename "$template" .in)"
done

for page in "$here"/man/*; do
    file=${page##*/}
    section=${page##*.}
    put "$page" "$prefix/share/man/man$section/$file"
    # The NAME section lists the page's own name, then its other functions.
    sed -n '/^\.SH NAME/,/\\-/p' "$page" | grep -o 'squall[a-z_]*' | sed 1d | while read -r name; do
        symlink "../man$section/$file" "$prefix/share/man/man3/$name.3"
    done
done
