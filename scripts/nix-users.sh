#!/bin/sh
# nix-users.sh: makes the users as which Nix builds when root runs it, for the tests of Nix. Debian makes them only with a
# package that also starts the Nix daemon.
set -eu
getent group nixbld >/dev/null || groupadd --system nixbld
for user in nixbld1 nixbld2; do
  id "$user" >/dev/null 2>&1 ||
    useradd --system --no-create-home --home-dir /var/empty --shell /usr/sbin/nologin --gid nixbld --groups nixbld "$user"
done
