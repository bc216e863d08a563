#!/bin/sh
# clients-userland.sh DIR: a Debian unstable with its Guix, Nix, Bazel and BuildBox at DIR, for `.ci/release clients`. Needs
# mmdebstrap, and root; 500 MB are fetched, and DIR takes 2.5 GB.
set -eu
dir=${1:?usage: clients-userland.sh DIR}
[ -x "$dir/usr/bin/recc" ] && exit 0
# shellcheck disable=SC2016 # apt-get expands the format.
site=$(apt-get indextargets --format '$(SITE)' 'Created-By: Packages' | grep -v security | head -n 1)
mkdir -p "$dir"
mmdebstrap --quiet --variant=minbase --aptopt='Acquire::Check-Valid-Until "false"' \
  --include=guix,nix-bin,bazel-bootstrap,buildbox,gcc,libc6-dev sid "$dir" "$site"
# shellcheck disable=SC2016 # The inner shell expands the variable.
chroot "$dir" sh -c 'groupadd --system guixbuild
for number in 1 2; do
  useradd -g guixbuild -G guixbuild -d /var/empty -s /usr/sbin/nologin --system "guixbuilder$number"
done
groupadd --force --system nixbld'
