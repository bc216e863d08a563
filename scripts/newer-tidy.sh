#!/bin/sh
# newer-tidy.sh DIR: puts clang-tidy 22 of conda-forge at DIR, for the tests of checks: MESH_NEWER_TIDY=DIR.
# Needs micromamba; 1 GB; nothing is run as root.
set -eu
dir=${1:?usage: newer-tidy.sh DIR}
[ -x "$dir/bin/clang-tidy" ] && exit 0
if ! command -v micromamba >/dev/null; then
  echo "newer-tidy.sh: clang-tidy comes from conda-forge: install micromamba and run this again" >&2
  exit 1
fi
micromamba create --yes --quiet --prefix "$dir" --override-channels --channel conda-forge clang-tools=22 clang=22
"$dir/bin/clang-tidy" --version | grep version
