# Installs packages over the unpacked essential ones, or rebuilt ones over those of the archive, and outputs the whole root.
# shellcheck shell=sh disable=SC2154 # The derivation sets the variables.
if [ -n "${rebuilt-}" ]; then
  for name in $rebuilt; do ln -s ./*.built/"$name"_*.deb "$name.deb"; done
  fakeroot apt-get -qy --allow-downgrades install ./*.deb
  # build.sh reports the packages that could not be rebuilt.
  for file in ./*.built/from-archive; do [ ! -e "$file" ] || cat "$file" >>/etc/from-archive; done
else
  # Unpacking is much faster without fakeroot, and a tree has no owners anyway.
  # shellcheck disable=SC2086 # Each file is a word.
  dpkg --force-depends,not-root --unpack $essential
  fakeroot-sysv dpkg --force-depends --configure --pending
  echo 'man-db man-db/auto-update boolean false' | debconf-set-selections
  dpkg --force-depends,not-root --skip-same-version --unpack ./*.deb
  fakeroot dpkg --configure --pending
  echo 'APT::Sandbox::User "root"; APT::Install-Recommends "false"; Dpkg::Use-Pty "false";' >/etc/apt/apt.conf.d/build
  printf '%s\n' '#!/bin/sh' 'case " $* " in *" --unpack "*) exec dpkg --force-not-root "$@" ;; esac' 'exec fakeroot dpkg "$@"' >/usr/lib/apt/quick-dpkg
  chmod +x /usr/lib/apt/quick-dpkg
fi
# Without these files, which have times and inode numbers, a root that is built again is the same.
rm -f /var/log/*.log /var/log/apt/* /var/cache/apt/*.bin /var/cache/ldconfig/aux-cache
mkdir "$out"
find / -mindepth 1 -maxdepth 1 ! -name build ! -name dev ! -name proc ! -name sys ! -name tmp -exec cp -RP -t "$out" {} +
