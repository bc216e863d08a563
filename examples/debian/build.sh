# Installs the build dependencies of one source package, and builds it.
if [ -n "$steps" ]; then
  for deb in *.built/*.deb; do
    [ ! -e "$deb" ] || ln -s "$deb" "$(basename "${deb%%_*}").deb"
  done
  # The files of an image start out read-only, and maintainer scripts write to these.
  find /etc /var -path /var/lib/dpkg/info -prune -o -type f -exec chmod u+w {} +
  echo "$steps" | fakeroot xargs -L 1 sh -c 'dpkg "$@" || exit 255' dpkg
fi

mkdir package
cd package
# mesh has checked the files against the archive's signed index.
dpkg-source --no-check --extract ../*.dsc
cd ./*/
[ ! -e ../../local.patch ] || patch -p1 --forward --batch <../../local.patch
# The sandbox drops setuid bits unless fakeroot records them, so every package is packed under fakeroot.
env -i PATH="$PATH" HOME="$HOME" LC_ALL=C.UTF-8 DEB_BUILD_OPTIONS="$DEB_BUILD_OPTIONS" \
  dpkg-buildpackage --build=binary --no-sign --rules-requires-root --jobs-try="$MESH_JOBS"

mkdir "$out" "$buildinfo"
mv ../*deb "$out"
mv ../*.buildinfo ../*.changes "$buildinfo"
