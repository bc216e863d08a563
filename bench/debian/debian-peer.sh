#!/bin/sh
# The peers of the benchmark `debian`. They work in the current directory, as root, with $MIRROR and $PACKAGES.
set -eu
export DEBIAN_FRONTEND=noninteractive LC_ALL=C.UTF-8 PATH=/usr/sbin:/usr/bin:/sbin:/bin
case $1 in
  # As sbuild does: one archive of a root, which is unpacked for each package. It has debhelper, like mesh's.
  packages)
    mmdebstrap --quiet --variant=apt --include=build-essential,fakeroot,debhelper --skip=cleanup/apt --dpkgopt=force-unsafe-io \
      --customize-hook='rm -f "$1"/var/lib/man-db/auto-update "$1"/var/cache/apt/archives/*.deb; chroot "$1" useradd build' \
      bookworm root.tar "deb $MIRROR bookworm main" "deb-src $MIRROR bookworm main"
    mkdir debs
    echo "$PACKAGES" | xargs -n 1 -P 2 "$0" package
    ;;
  package)
    mkdir "$2"
    tar -xf root.tar -C "$2"
    unshare --pid --fork --root="$2" --mount-proc env -i PATH=$PATH LC_ALL=$LC_ALL sh -ec "
      DEBIAN_FRONTEND=noninteractive apt-get -qq --no-install-recommends build-dep $2
      install -d -o build /build/work/package; cd /build/work/package
      runuser -u build -- sh -ec 'apt-get -qq source $2; cd */; dpkg-buildpackage -b -uc -J1'" >"$2.log" 2>&1 ||
      { tail "$2.log" >&2; exit 255; }
    mv "$2"/build/work/package/*.deb debs
    rm -rf "$2"
    ;;
  # Makes and enters the root of examples/debian. $ESSENTIAL and $OTHERS are the URLs of its packages.
  root)
    mkdir essential others
    curl -fsS --remote-name-all --output-dir essential $ESSENTIAL
    curl -fsS --remote-name-all --output-dir others $OTHERS
    (cd essential && out=$PWD/../root sh -eu "$EXAMPLE/unpack.sh")
    mv essential others root
    chroot root sh -ec 'dpkg --force-depends --install essential/*.deb
      echo "man-db man-db/auto-update boolean false" | debconf-set-selections
      dpkg --force-depends --install others/*.deb'
    ;;
  # Installs the packages of the repository $2 into a new root, and runs some of them.
  install)
    printf 'Package: *\nPin: release l=rebuilt\nPin-Priority: 1001\n' >rebuilt.pref
    rm -rf fresh
    mmdebstrap --quiet --variant=essential --include="$(sed -n 's/^Package: //p' "$2/Packages" | xargs)" --dpkgopt=force-unsafe-io \
      --setup-hook='copy-in rebuilt.pref /etc/apt/preferences.d' \
      bookworm fresh "deb [trusted=yes] copy:$2 ./" "deb $MIRROR bookworm main"
    for deb in "$2"/*.deb; do dpkg-deb --info "$deb" md5sums; done | chroot fresh md5sum --check --quiet
    chroot fresh sh -ec 'signify-openbsd -Gn -p k.pub -s k.sec; figlet text >text; signify-openbsd -S -s k.sec -m text
      signify-openbsd -V -p k.pub -m text; test -g /usr/bin/dotlockfile; dotlockfile lock; tree /etc | /usr/games/cowsay
      echo a b | cdb -cm db; cdb -q db a; bsdiff text db patch; compress <text; todos text; echo 1p | ed text; /usr/games/rolldice 1d6'
    ;;
esac
