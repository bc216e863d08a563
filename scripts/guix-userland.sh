#!/bin/sh
# guix-userland.sh DIR: a Debian unstable with its Guix and Nix at DIR, since no release of Debian has Guix. Needs mmdebstrap,
# and root.
set -eu
dir=${1:?usage: guix-userland.sh DIR}
grep -qs '^guixbuilder4:' "$dir/etc/passwd" && exit 0
# shellcheck disable=SC2016 # apt-get expands the format.
site=$(apt-get indextargets --format '$(SITE)' 'Created-By: Packages' | grep -v security | head -n 1)
mkdir -p "$dir"
mmdebstrap --quiet --variant=minbase --aptopt='Acquire::Check-Valid-Until "false"' \
  --include=guix,nix-bin,libatomic1 sid "$dir" "$site"
# The daemons kill all processes of a build user, so these must not have the ids of this machine's users, such as Nix's.
# shellcheck disable=SC2016 # The inner shell expands the variable.
chroot "$dir" sh -ec 'groupadd --force --system nixbld
groupadd --system guixbuild
for number in 1 2 3 4; do
  useradd -g guixbuild -G guixbuild -d /var/empty -s /usr/sbin/nologin --uid "6020$number" "guixbuilder$number"
done'
