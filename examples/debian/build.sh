# Installs the build dependencies of one source package, and builds it.
# shellcheck shell=sh disable=SC2154 # The derivation sets the variables.
# shellcheck disable=SC2164 # script.ts runs this with sh -e.
[ -z "$problem" ] || { echo "the build dependencies cannot be installed: $problem" >&2; exit 1; }
for name in $rebuilt; do
  ln -s ./*.built/"$name"_*.deb "$name.deb"
  [ -e "$name.deb" ] || { echo "the build dependency $name was neither built nor downloaded" >&2; exit 1; }
done
from_archive=$(for file in /etc/from-archive ./*.built/from-archive; do [ ! -e "$file" ] || cat "$file"; done | sort -u | xargs)
set -- ./*.deb
[ -e "$1" ] || shift
for name in $removed; do set -- "$@" "$name-"; done
# quick-dpkg unpacks without fakeroot, which a few packages cannot do without.
[ $# = 0 ] || apt-get -qy -o Dir::Bin::dpkg=/usr/lib/apt/quick-dpkg --allow-downgrades install "$@" ||
  fakeroot apt-get -qy --fix-broken --allow-downgrades install "$@"

mkdir package
cd package
if [ -d ../source.tree ]; then
  cp -RP ../source.tree source
  chmod -R u+w source
else
  # mesh has checked the files against the archive's signed index.
  dpkg-source --no-check --no-copy --extract ../*.dsc
fi
cd ./*/
[ ! -e ../../local.patch ] || patch -p1 --forward --batch <../../local.patch
if [ -n "$suffix" ]; then
  # The entry has the date of the one before, so that equal sources give equal packages.
  field() { dpkg-parsechangelog --show-field "$1"; }
  printf '%s (%s) %s; urgency=low\n\n  * Rebuild.\n\n -- %s  %s\n\n' "$(field Source)" "$(field Version)$suffix" \
    "$(field Distribution)" 'Rebuild <build@localhost>' "$(field Date)" | cat - debian/changelog >../changelog
  cat ../changelog >debian/changelog
fi
# The build has one user, so every package is packed under fakeroot, which records other owners.
env -i PATH="$PATH" HOME="$HOME" USER=build LOGNAME=build LC_ALL=C.UTF-8 DEB_BUILD_OPTIONS="$DEB_BUILD_OPTIONS" \
  ${DEB_BUILD_PROFILES:+"DEB_BUILD_PROFILES=$DEB_BUILD_PROFILES"} \
  dpkg-buildpackage --build=binary --no-sign --rules-requires-root --jobs-try="$MESH_JOBS"

mkdir "$out" "$buildinfo"
mv ../*deb "$out"
[ -z "$from_archive" ] ||
  echo "$(dpkg-parsechangelog --show-field Source): built against the archive's version of $from_archive" >"$out/INCOMPLETE"
mv ../*.buildinfo ../*.changes "$buildinfo"
