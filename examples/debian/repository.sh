# Makes a repository for apt from the outputs of $sources, or by merging the repositories $parts.
# The packages are in Debian's pool layout, since the listing of one directory cannot hold a whole suite.
# shellcheck shell=sh disable=SC2154 # The derivation sets the variables.
# shellcheck disable=SC2164 # script.ts runs this with sh -e.
mkdir "$out" "$out/pool"
: >"$out/Packages"
for name in ${sources-$parts}; do
  if [ ! -d "$name.built" ]; then
    echo "$name: not built" >>"$out/INCOMPLETE"
    continue
  fi
  [ ! -e "$name.built/INCOMPLETE" ] || cat "$name.built/INCOMPLETE" >>"$out/INCOMPLETE"
  if [ -n "${parts-}" ]; then
    cp -R --no-preserve=mode "$name.built/pool" "$out"
    cat "$name.built/Packages" >>"$out/Packages"
  else
    case $name in lib?*) rest=${name#lib?} ;; *) rest=${name#?} ;; esac
    install -D -m 644 -t "$out/pool/${name%"$rest"}/$name" "$name.built"/*deb
  fi
done
if [ -z "${parts-}" ]; then
  # Unlike dpkg-scanpackages, apt-ftparchive starts no processes for each package.
  dpkg --force-not-root --no-triggers --unpack ./*.deb
  (cd "$out" && apt-ftparchive --no-sha512 packages pool >Packages)
fi
cd "$out"
# apt-ftparchive skips a package that it cannot read.
files=$(find pool -name '*.deb' | wc -l) listed=$(grep -c '^Filename: .*\.deb$' Packages || true)
[ "$listed" = "$files" ] || { echo "only $listed of $files packages could be indexed" >&2; exit 1; }
# The date is fixed, so that equal packages give an equal repository.
cat >Release <<END
Label: rebuilt
Date: Sat, 01 Jan 2000 00:00:00 UTC
SHA256:
 $(sha256sum <Packages | cut -c 1-64) $(wc -c <Packages) Packages
END
