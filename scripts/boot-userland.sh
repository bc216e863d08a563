#!/usr/bin/env bash
# boot-userland.sh BARE DIRECTORY: a kernel, a driver for the network card of an emulated machine, busybox, efibootmgr and
# a few programs of what scripts/bare-userland.sh has made: for tests in which a machine starts from the network. It has
# no more than that, since an emulated processor unpacks it. 15 s and 40 MB.
set -euo pipefail
bare=${1:?usage: boot-userland.sh BARE DIRECTORY}
root=${2:?usage: boot-userland.sh BARE DIRECTORY}
if [ -e "$root/usr/bin/busybox" ]; then exit 0; fi
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$root"/{boot,root,usr/{bin,sbin,lib,lib64}}
for link in bin sbin lib lib64; do ln -s "usr/$link" "$root/$link"; done
cp -a "$bare/etc" "$root/etc"
cp -a "$bare/usr/lib/os-release" "$root/usr/lib/"
# What unpacks and starts mesh; busybox has the rest.
programs=(/usr/bin/{sh,env,id,tail,gzip,tar,mktemp})
for program in "${programs[@]}"; do cp -L "$bare$program" "$root$program"; done
libraries=$(chroot "$bare" bash -c 'ldd "$@" /usr/lib/*/libstdc++.so.6; ls /usr/lib/*/libatomic.so.1 /lib/*/lib{dl,pthread,rt}.so.*' sh "${programs[@]}" | grep -o '/[^ :]*\.so[^ :]*' | sort -u)
for library in $libraries; do
  target=$root/usr/${library#/usr}
  mkdir -p "${target%/*}"
  cp -L "$bare$library" "$target"
done
kernel=$(apt-cache depends linux-image-cloud-amd64 | awk '$1 == "Depends:" { print $2; exit }')
(cd "$work" && apt-get download -q "$kernel" >/dev/null && dpkg-deb -x ./*.deb unpacked)
cp "$work"/unpacked/boot/vmlinuz-* "$root/boot/"
version=$(ls "$work/unpacked/lib/modules")
modules=$root/usr/lib/modules/$version
mkdir -p "$modules"
cp "$work/unpacked/lib/modules/$version"/modules.{order,builtin}* "$modules/"
for module in $(cd "$work/unpacked/lib/modules/$version" && find . -name 'virtio*.ko' -o -name '*failover.ko' -o -name efivarfs.ko); do
  mkdir -p "$modules/$(dirname "$module")"
  cp "$work/unpacked/lib/modules/$version/$module" "$modules/$module"
done
(cd "$work" && mkdir efi && cd efi && apt-get download -q efibootmgr libefivar1 libefiboot1 >/dev/null)
for package in "$work"/efi/*.deb; do dpkg-deb --fsys-tarfile "$package" | tar -C "$root" -x --keep-directory-symlink; done
rm -rf "${root:?}/usr/share"
cp "$(command -v busybox)" "$root/usr/bin/busybox"
for applet in $(busybox --list); do [ -e "$root/usr/bin/$applet" ] || ln -s busybox "$root/usr/bin/$applet"; done
# The node does not try programs of other systems.
mkdir "$root/etc/mesh"
printf '[worker]\nsystems = ["x86_64-linux"]\n' >"$root/etc/mesh/mesh.toml"
busybox depmod -b "$root/usr" "$version"
