#!/bin/sh
# newer-harnesses.sh DIR: puts ctest 4 and meson of conda-forge at DIR, for the tests of `mesh with --tests`:
# MESH_NEWER_HARNESSES=DIR. Needs micromamba; 400 MB, about half a minute; nothing is run as root.
set -eu
dir=${1:?usage: newer-harnesses.sh DIR}
[ -x "$dir/bin/meson" ] && exit 0
if ! command -v micromamba >/dev/null; then
  echo "newer-harnesses.sh: ctest and meson come from conda-forge: install micromamba and run this again" >&2
  exit 1
fi
micromamba create --yes --quiet --prefix "$dir" --override-channels --channel conda-forge cmake=4 meson
"$dir/bin/meson" --version
