#!/usr/bin/env bash
# machine-userland.sh KIND DIRECTORY: a Debian with systemd and sshd, for the machines of test/machines. Needs mmdebstrap,
# and root.
#   container  Debian 13
#   guix       Debian unstable with Guix, which no release has
#   amd64      Debian 13 with its cloud kernel, gcc and make
#   arm64      the same, unpacked and not configured, since that would need an emulator
set -euo pipefail
kind=${1:?usage: machine-userland.sh container|guix|amd64|arm64 DIRECTORY}
root=${2:?usage: machine-userland.sh container|guix|amd64|arm64 DIRECTORY}
if [ -e "$root/etc/mesh-test-machine" ]; then exit 0; fi
# shellcheck disable=SC2016 # apt-get expands the format.
site=$(apt-get indextargets --format '$(SITE)' 'Created-By: Packages' | grep -v security | head -n 1)
suite=trixie
packages=systemd,systemd-sysv,dbus,libpam-systemd,openssh-server,mount,passwd,libatomic1,libstdc++6,curl
options=(--variant=essential)
case $kind in
  container) packages+=,polkitd,iproute2 ;;
  guix) suite=sid packages+=,guix,acl ;;
  amd64) packages+=,polkitd,iproute2,udev,kmod,gcc,make ;;
  arm64)
    packages+=,udev,kmod,gcc,make,base-files,base-passwd,bash,coreutils,dash,findutils,grep,gzip,libc-bin,sed,tar,util-linux
    options=(--variant=extract --architectures=arm64)
    ;;
  *) echo "there is no machine of the kind $kind" >&2 && exit 2 ;;
esac
rm -rf "$root"
mkdir -p "$root"
mmdebstrap --quiet "${options[@]}" --aptopt='Acquire::Check-Valid-Until "false"' --include="$packages" \
  --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/man/*' --dpkgopt='path-exclude=/usr/share/locale/*' \
  "$suite" "$root" "$site"

if [ "$kind" = arm64 ]; then
  for name in passwd group; do cp "$root/usr/share/base-passwd/$name.master" "$root/etc/$name"; done
  echo 'sshd:*:100:65534::/run/sshd:/usr/sbin/nologin' >>"$root/etc/passwd"
  printf 'Include /etc/ssh/sshd_config.d/*.conf\n' >"$root/etc/ssh/sshd_config"
  mkdir -p "$root/etc/systemd/system/multi-user.target.wants"
  ln -s /usr/lib/systemd/system/ssh.service "$root/etc/systemd/system/multi-user.target.wants/"
fi

if [ "$kind" = amd64 ] || [ "$kind" = arm64 ]; then
  # The kernel's package is only unpacked: it would make an initramfs, and the kernel finds its disk without one.
  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  chmod 777 "$work"
  mkdir -p "$work/lists/partial"
  echo "deb [trusted=yes] $site $suite main" >"$work/sources.list"
  apt=(-o "APT::Architecture=$kind" -o "APT::Architectures=$kind" -o "Dir::State::Lists=$work/lists" -o "Dir::Cache=$work"
    -o Dir::State::status=/dev/null -o "Dir::Etc::SourceList=$work/sources.list" -o Dir::Etc::SourceParts=/dev/null)
  apt-get "${apt[@]}" update -q >/dev/null
  kernel=$(apt-cache "${apt[@]}" depends "linux-image-cloud-$kind" | awk '$1 == "Depends:" && /linux-image/ && !found++ { print $2 }')
  (cd "$work" && apt-get "${apt[@]}" download -q "$kernel" >/dev/null)
  dpkg-deb --fsys-tarfile "$work"/*.deb | tar -C "$root" -x --keep-directory-symlink
  # This machine's depmod, since that of the userland may be for another architecture.
  (mkdir -m 777 "$work/kmod" && cd "$work/kmod" && apt-get download -q kmod libkmod2 >/dev/null)
  for package in "$work"/kmod/*.deb; do dpkg-deb -x "$package" "$work/kmod"; done
  libraries=$(dirname "$(find "$work/kmod" -name 'libkmod.so.2')")
  ln -s "$(find "$work/kmod" -type f -path '*/bin/kmod')" "$work/depmod"
  LD_LIBRARY_PATH=$libraries "$work/depmod" -b "$root" "$(ls "$root/usr/lib/modules")"
fi
echo "$kind" >"$root/etc/mesh-test-machine"
