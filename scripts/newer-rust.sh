#!/bin/sh
# newer-rust.sh DIR: puts Rust 1.96 with clippy and the sources of its standard library, and sccache, of conda-forge at DIR,
# for the tests and the bench of Rust: MESH_NEWER_RUST=DIR. Needs micromamba; 2 GB, about a minute; nothing is run as root.
set -eu
dir=${1:?usage: newer-rust.sh DIR}
[ -x "$dir/bin/cargo" ] && exit 0
if ! command -v micromamba >/dev/null; then
  echo "newer-rust.sh: Rust comes from conda-forge: install micromamba and run this again" >&2
  exit 1
fi
micromamba create --yes --quiet --prefix "$dir" --override-channels --channel conda-forge rust=1.96 rust-src sccache
"$dir/bin/rustc" --version
