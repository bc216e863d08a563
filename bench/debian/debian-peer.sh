#!/bin/sh
# The peer of the benchmark `debian`. It works in the current directory, as root, with $MIRROR and $PACKAGES.
# As sbuild does, it makes one archive of a root, and unpacks it for each package. The root has debhelper, like mesh's.
# It prints the names of the packages that failed.
set -eu
export DEBIAN_FRONTEND=noninteractive LC_ALL=C.UTF-8 PATH=/usr/sbin:/usr/bin:/sbin:/bin
if [ $# = 0 ]; then
  # shellcheck disable=SC2016 # The shell of the hook expands its argument.
  mmdebstrap --quiet --variant=apt --include=build-essential,fakeroot,debhelper --skip=cleanup/apt --dpkgopt=force-unsafe-io \
    --customize-hook='rm -f "$1"/var/lib/man-db/auto-update "$1"/var/cache/apt/archives/*.deb; chroot "$1" useradd build' \
    bookworm root.tar "deb $MIRROR bookworm main" "deb-src $MIRROR bookworm main" >&2
  mkdir debs
  echo "$PACKAGES" | xargs -n 1 -P 2 "$0"
  exit
fi
mkdir "$1.root"
tar -xf root.tar -C "$1.root"
if unshare --pid --fork --root="$1.root" --mount-proc env -i PATH=$PATH LC_ALL=$LC_ALL sh -ec "
  DEBIAN_FRONTEND=noninteractive apt-get -qq --no-install-recommends --only-source build-dep $1
  install -d -o build /build/work/package /home/build; cd /build/work/package
  runuser -u build -- sh -ec 'apt-get -qq --only-source source $1; cd */; dpkg-buildpackage -b -uc -J1'" >"$1.log" 2>&1; then
  mv "$1.root"/build/work/package/*.deb debs
else
  echo "$1"
  tail "$1.log" >&2
fi
rm -rf "$1.root"
