#!/bin/sh
# nix-users.sh: makes the users as which Nix builds when root runs it, for the tests of Nix. Debian makes them only with a
# package that also starts the Nix daemon.
set -eu
getent group nixbld >/dev/null || groupadd --system nixbld
# Tests run side by side, and a build that finds no free user waits.
for user in nixbld1 nixbld2 nixbld3 nixbld4 nixbld5 nixbld6 nixbld7 nixbld8; do
  id "$user" >/dev/null 2>&1 ||
    useradd --system --no-create-home --home-dir /var/empty --shell /usr/sbin/nologin --gid nixbld --groups nixbld "$user"
done
