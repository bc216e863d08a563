# Installs the build dependencies of one source package, and builds it. The arguments are variables for the build.
# shellcheck shell=sh disable=SC2154 # The derivation sets the variables.
# shellcheck disable=SC2164 # script.ts runs this with sh -e.
[ -z "$problem" ] || { echo "the build dependencies cannot be installed: $problem" >&2; exit 1; }
for name in $rebuilt; do
  ln -s ./*.built/"$name"_*.deb "$name.deb"
  [ -e "$name.deb" ] || { echo "the build dependency $name was neither built nor downloaded" >&2; exit 1; }
done
from_archive=$(for file in /etc/from-archive ./*.built/from-archive; do [ ! -e "$file" ] || cat "$file"; done | sort -u | xargs)
install_dependencies() {
  [ -e "$1" ] || shift
  for name in $removed; do set -- "$@" "$name-"; done
  # quick-dpkg unpacks without fakeroot, which a few packages cannot do without.
  [ $# = 0 ] || apt-get -qy -o Dir::Bin::dpkg=/usr/lib/apt/quick-dpkg --allow-downgrades install "$@" ||
    fakeroot apt-get -qy --fix-broken --allow-downgrades install "$@"
}
install_dependencies ./*.deb
field() { dpkg-parsechangelog --show-field "$1"; }
files_of() { sed -n 's/^ [0-9a-f]\{32\} [0-9]* //p' "$1"; }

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
is_changed=$suffix
for file in ../../local-*.patch; do
  [ -e "$file" ] || continue
  patch -p1 --forward --batch --no-backup-if-mismatch <"$file"
  is_changed=yes
done
if [ -n "$suffix" ]; then
  # A build against the archive's version of a failed package has other contents, so it gets a lower version.
  [ -z "$from_archive" ] || suffix=$suffix~archive.$(echo "$from_archive" | sha256sum | cut -c 1-8)
  # The entry has the date of the one before, so that equal sources give equal packages.
  printf '%s (%s) %s; urgency=low\n\n%s\n\n -- %s  %s\n\n' "$(field Source)" "$(field Version)$suffix" \
    "$(field Distribution)" "$changes" 'Rebuild <build@localhost>' "$(field Date)" | cat - debian/changelog >../changelog
  cat ../changelog >debian/changelog
fi

# The source package is made first, since a build leaves files in the tree.
dsc=$(field Source)_$(field Version | sed 's/^[0-9]*://').dsc
is_quilt() { grep -qs quilt debian/source/format; }
if [ -d ../../source.tree ]; then
  # A directory comes without the upstream tarball that the format quilt needs.
  if is_quilt; then dpkg-source --format=1.0 --build .; else dpkg-source --build .; fi
elif [ -z "$is_changed" ]; then
  cp ../../*.dsc "../$dsc"
  for file in $(files_of "../$dsc"); do ln -s "../$file" ..; done
else
  for file in ../../*.orig.tar.* ../../*.orig-*.tar.*; do [ ! -e "$file" ] || ln -s "${file#../}" ..; done
  if is_quilt; then
    # The default header of the recorded patch has today's date.
    echo 'Description: The patches of this rebuild' >debian/source/local-patch-header
    dpkg-source --auto-commit --include-removal --include-binaries --build .
    rm debian/source/local-patch-header
  else
    dpkg-source --build .
  fi
fi
mkdir "$out" "$buildinfo"
for file in "$dsc" $(files_of "../$dsc"); do install -m 644 "../$file" "$out"; done

# The time and the worker's job count go from the build record into the log, so that two builds can be compared whole.
edit='/^Build-Date:/d' jobs=
case " $DEB_BUILD_OPTIONS" in
  *' parallel='*) ;;
  *) jobs=--jobs-try=$MESH_JOBS edit="$edit; /^ DEB_BUILD_OPTIONS=/s/ *parallel=[0-9]*//" ;;
esac
# The build has one user, so every package is packed under fakeroot, which records other owners.
env -i PATH="$PATH" HOME="$HOME" USER=build LOGNAME=build LC_ALL=C.UTF-8 DEB_BUILD_OPTIONS="$DEB_BUILD_OPTIONS" \
  ${DEB_BUILD_PROFILES:+"DEB_BUILD_PROFILES=$DEB_BUILD_PROFILES"} "$@" \
  dpkg-buildpackage --build=binary --no-sign --rules-requires-root ${jobs:+"$jobs"} \
  --hook-changes="grep -e ^Build-Date: -e DEB_BUILD_OPTIONS= ../*.buildinfo; sed -i '$edit' ../*.buildinfo"

mv ../*deb "$out"
[ -z "$from_archive" ] ||
  echo "$(field Source): built against the archive's version of $from_archive" >"$out/INCOMPLETE"
mv ../*.buildinfo ../*.changes "$buildinfo"
