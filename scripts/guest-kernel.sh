#!/usr/bin/env bash
# guest-kernel.sh ARCH DIRECTORY: Debian's cloud kernel for amd64 or arm64 with its modules, unpacked and not installed, for
# tests of virtual machines. 10 s and 100 MB.
set -euo pipefail
arch=${1:?usage: guest-kernel.sh ARCH DIRECTORY}
root=${2:?usage: guest-kernel.sh ARCH DIRECTORY}
if [ -d "$root/boot" ]; then exit 0; fi
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
chmod 777 "$work"
options=()
if [ "$arch" != "$(dpkg --print-architecture)" ]; then
  mkdir -p "$work/lists/partial"
  options=(-o "APT::Architecture=$arch" -o "APT::Architectures=$arch" -o "Dir::State::Lists=$work/lists"
    -o Dir::State::status=/dev/null -o "Dir::Cache=$work")
  apt-get "${options[@]}" update -q >/dev/null
fi
kernel=$(apt-cache "${options[@]}" depends "linux-image-cloud-$arch" | awk '$1 == "Depends:" && !found++ { print $2 }')
(cd "$work" && apt-get "${options[@]}" download -q "$kernel" >/dev/null)
mkdir -p "$root"
dpkg-deb -x "$work"/*.deb "$root"
