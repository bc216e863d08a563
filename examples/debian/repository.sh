# Makes a flat repository for apt. Its date is fixed, so that equal packages give an equal repository.
mkdir "$out"
cp ./*.built/* "$out"
cd "$out"
dpkg-scanpackages . >Packages
cat >Release <<END
Label: rebuilt
Date: Sat, 01 Jan 2000 00:00:00 UTC
SHA256:
 $(sha256sum <Packages | cut -c 1-64) $(wc -c <Packages) Packages
END
