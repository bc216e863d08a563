#!/usr/bin/env bash
# guest-userland.sh DIRECTORY: a Debian 12 with a C compiler, make and the tools for file systems, unpacked and not set up,
# for `.ci/release clients`. Needs mmdebstrap; 15 s and 300 MB.
set -euo pipefail
root=${1:?usage: guest-userland.sh DIRECTORY}
if [ -e "$root/usr/bin/make" ]; then exit 0; fi
# shellcheck disable=SC2016 # apt-get expands the format.
site=$(apt-get indextargets --format '$(SITE)' 2>/dev/null | grep -v security | head -1)
mkdir -p "$root"
mmdebstrap --variant=extract --hook-dir=/usr/share/mmdebstrap/hooks/merged-usr \
  --include=gcc,libc6-dev,make,dash,coreutils,diffutils,e2fsprogs,mount bookworm "$root" "$site"
