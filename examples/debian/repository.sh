# Makes a flat repository for apt. Its date is fixed, so that equal packages give an equal repository.
# shellcheck shell=sh disable=SC2154 # The derivation sets the variables.
# shellcheck disable=SC2164 # graph.ts runs this with sh -e.
mkdir "$out"
find . -path './*.built/*' \( -name '*deb' -o -name INCOMPLETE \) -exec cp -ft "$out" {} +
[ -z "${MESH_MISSING_INPUTS-}" ] || { rm -f "$out/INCOMPLETE"; echo 'Some packages failed to build.' >"$out/INCOMPLETE"; }
cd "$out"
dpkg-scanpackages . >Packages
cat >Release <<END
Label: rebuilt
Date: Sat, 01 Jan 2000 00:00:00 UTC
SHA256:
 $(sha256sum <Packages | cut -c 1-64) $(wc -c <Packages) Packages
END
