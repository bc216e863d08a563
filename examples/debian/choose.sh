# Outputs the binary packages of the source $name for its dependents: the rebuilt ones, or else those of the archive.
# shellcheck shell=sh disable=SC2154 # The derivation sets the variables.
mkdir "$out"
if [ -n "${rebuilt-}" ]; then
  cp "$rebuilt"/*deb "$out"
else
  # This file also keeps the cache keys of the dependents apart, if a rebuild equals the archive's packages.
  echo "$name" >"$out/from-archive"
  for deb in *.deb; do cp "$deb" "$out/${deb%.deb}_archive.deb"; done
fi
