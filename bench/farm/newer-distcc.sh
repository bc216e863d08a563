#!/bin/sh
# newer-distcc.sh DIR: puts Debian 13's distcc at DIR, for its pump mode in the bench `farm`: MESH_NEWER_DISTCC=DIR.
# The include server of Debian 12 crashes. Needs mmdebstrap; installs nothing.
set -eu
dir=${1:?usage: newer-distcc.sh DIR}
# shellcheck disable=SC2016 # apt-get expands the format.
site=$(apt-get indextargets --format '$(SITE)' 'Created-By: Packages' | grep -v security | head -n 1)
mmdebstrap --quiet --variant=extract --aptopt='Acquire::Check-Valid-Until "false"' --include=distcc-pump trixie "$dir" "$site"
cd "$dir"
loader=$(find "$PWD"/usr/lib* -name 'ld-linux*.so.*' -type f | head -n 1)
run="$loader --library-path ${loader%/*}"
mkdir programs
wrap() {
  printf '#!/bin/sh\nexec %s "$@"\n' "$2" >"programs/$1"
  chmod 755 "programs/$1"
}
wrap distccd "$run $PWD/usr/bin/distccd"
wrap distcc "$run $PWD/usr/bin/distcc \"/usr/bin/\${0##*/}\""
wrap include-server "$run $PWD/usr/bin/python3 $(find "$PWD/usr" -name include_server.py)"
