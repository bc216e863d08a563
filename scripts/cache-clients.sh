#!/bin/sh
# cache-clients.sh DIR: puts the build tools of test/clients/caches.ts at DIR: MESH_TEST_CACHE_CLIENTS=DIR. sccache,
# Rust, Gradle, Go and Bazel 7 come from conda-forge, Turborepo and Nx from npm. Needs micromamba and npm; nothing is run
# as root. The test takes ccache, gcc and Bazel 4 from Debian.
set -eu
mkdir -p "${1:?usage: cache-clients.sh DIR}"
dir=$(cd "$1" && pwd)
[ -e "$dir/complete" ] && exit 0
"$(dirname "$0")/newer-bazel.sh" "$dir/bazel"
micromamba create --yes --quiet --prefix "$dir/conda" --override-channels --channel conda-forge \
  sccache=0.11.0 rust=1.96.0 gradle=9.3.1 openjdk=25.0.2 go-nocgo=1.26.3
npm install --prefix "$dir/npm" --no-audit --no-fund --ignore-scripts --save-exact turbo@2.11.14 nx@24.1.1
touch "$dir/complete"
