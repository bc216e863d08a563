# Unpacks the essential packages with the worker's dpkg-deb. That is enough of a root to run the suite's own dpkg.
# shellcheck shell=sh disable=SC2154 # The derivation sets the variables.
# shellcheck disable=SC2164 # script.ts runs this with sh -e.
mkdir "$out"
for deb in *.deb; do
  dpkg-deb --fsys-tarfile "$deb" >files.tar
  tar -xf files.tar -C "$out" --keep-directory-symlink --exclude=./usr/share/doc --exclude=./usr/share/locale --exclude=./usr/share/man
done
cd "$out"
# Before Debian 13, packages have files in /bin and /lib, and the installer merges them into /usr.
for directory in bin sbin lib*; do
  if [ ! -L "$directory" ]; then
    cp -al "$directory" usr/
    rm -r "$directory"
    ln -s "usr/$directory" .
  fi
done
{ cat usr/share/base-passwd/passwd.master; echo 'build:*:1000:1000::/build/home:/bin/sh'; } >etc/passwd
{ cat usr/share/base-passwd/group.master; echo 'build:*:1000:'; } >etc/group
# Packages start no services, and dpkg does not wait for the disk.
printf '#!/bin/sh\nexit 101\n' >usr/sbin/policy-rc.d
chmod +x usr/sbin/policy-rc.d
echo force-unsafe-io >etc/dpkg/dpkg.cfg.d/unsafe-io
