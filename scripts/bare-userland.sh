#!/usr/bin/env bash
# bare-userland.sh DIRECTORY: a Debian 12 with the least that it can have, and curl, for tests that install mesh on a
# machine without anything. Needs mmdebstrap; 25 s and 150 MB.
set -euo pipefail
root=${1:?usage: bare-userland.sh DIRECTORY}
if [ -e "$root/usr/bin/curl" ]; then exit 0; fi
# shellcheck disable=SC2016 # apt-get expands the format.
site=$(apt-get indextargets --format '$(SITE)' 2>/dev/null | grep -v security | head -1)
mkdir -p "$root"
mmdebstrap --variant=essential --include=passwd,libatomic1,libstdc++6,curl bookworm "$root" "$site"
