#!/bin/sh
# newer-nix.sh DIR: unpacks the Nix of Debian unstable at DIR, for the tests: MESH_NEWER_NIX=DIR. Needs mmdebstrap.
# The programs in DIR/bin use the libraries in DIR.
set -eu
dir=${1:?usage: newer-nix.sh DIR}
[ -x "$dir/bin/nix" ] && exit 0
# shellcheck disable=SC2016 # apt-get expands the format.
site=$(apt-get indextargets --format '$(SITE)' 'Created-By: Packages' | grep -v security | head -n 1)
mkdir -p "$dir"
mmdebstrap --quiet --variant=extract --aptopt='Acquire::Check-Valid-Until "false"' \
  --include=nix-bin sid "$dir" "$site"
cd "$dir"
rm -rf bin dev etc tmp var usr/share
loader=$(find usr/lib* -name 'ld-linux*.so.*' | head -n 1)
libraries=$(dirname "$(find usr/lib -name libc.so.6)")
mkdir bin
for tool in nix-build nix-instantiate nix-store nix; do
  cat >"bin/$tool" <<END
#!/bin/sh
root=\${0%/*}/..
# Nix starts its build hook from this directory.
export NIX_BIN_DIR="\$root/bin"
exec "\$root/$loader" --library-path "\$root/$libraries:\$root/usr/lib" --argv0 "\$0" "\$root/usr/bin/nix" "\$@"
END
  chmod 755 "bin/$tool"
done
bin/nix --version
