#!/bin/sh
# s3-server.sh DIR: puts the MinIO server of conda-forge at DIR/bin/minio, for the tests of buckets: MESH_TEST_S3=DIR.
# Needs micromamba; 100 MB, some 5 s; nothing is run as root.
set -eu
dir=${1:?usage: s3-server.sh DIR}
[ -x "$dir/bin/minio" ] && exit 0
if ! command -v micromamba >/dev/null; then
  echo "s3-server.sh: MinIO comes from conda-forge: install micromamba and run this again" >&2
  exit 1
fi
micromamba create --yes --quiet --prefix "$dir" --override-channels --channel conda-forge minio-server=2025.01.20.14.49.07
"$dir/bin/minio" --version
