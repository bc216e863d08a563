#!/bin/sh
# newer-etcd.sh DIR: puts etcd, etcdctl and etcdutl of Debian unstable at DIR/bin, for the tests of several roots:
# MESH_NEWER_ETCD=DIR. The etcd of conda-forge is older than that of Debian 12. Needs mmdebstrap; nothing is run as root.
set -eu
dir=${1:?usage: newer-etcd.sh DIR}
[ -x "$dir/bin/etcd" ] && exit 0
# shellcheck disable=SC2016 # apt-get expands the format.
site=$(apt-get indextargets --format '$(SITE)' 'Created-By: Packages' | grep -v security | head -n 1)
mkdir -p "$dir"
mmdebstrap --quiet --variant=extract --aptopt='Acquire::Check-Valid-Until "false"' \
  --include=etcd-server,etcd-client,libc6 sid "$dir" "$site"
cd "$dir"
rm -rf bin dev etc tmp var usr/share
loader=$(find usr/lib* -name 'ld-linux*.so.*' | head -n 1)
libraries=$(dirname "$(find usr/lib -name libc.so.6)")
mkdir bin
for tool in etcdctl etcdutl etcd; do
  cat >"bin/$tool" <<END
#!/bin/sh
root=\${0%/*}/..
exec "\$root/$loader" --library-path "\$root/$libraries" "\$root/usr/bin/$tool" "\$@"
END
  chmod 755 "bin/$tool"
done
bin/etcd --version | head -n 1
