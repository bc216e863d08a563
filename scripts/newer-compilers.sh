#!/bin/sh
# newer-compilers.sh DIR: puts gcc 16, clang 23, cmake 4 and ninja of conda-forge at DIR, for the tests of `mesh cc`:
# MESH_NEWER_COMPILERS=DIR. Needs micromamba; 2 GB, about a minute; nothing is run as root.
set -eu
dir=${1:?usage: newer-compilers.sh DIR}
[ -x "$dir/bin/clang++" ] && exit 0
if ! command -v micromamba >/dev/null; then
  echo "newer-compilers.sh: the compilers come from conda-forge: install micromamba and run this again" >&2
  exit 1
fi
micromamba create --yes --quiet --prefix "$dir" --override-channels --channel conda-forge \
  gxx=16 clangxx=23 clang-scan-deps=23 cmake=4 ninja
"$dir/bin/clang++" --version | head -n 1
