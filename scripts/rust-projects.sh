#!/bin/sh
# rust-projects.sh DIR: puts ripgrep and the crates that it and serde need at DIR, from Debian 13, for the client tests and
# the bench of Rust: MESH_RUST_PROJECTS=DIR. Needs apt and dpkg-source; about a minute; nothing is run as root.
set -eu
dir=${1:?usage: rust-projects.sh DIR}
[ -d "$dir/ripgrep" ] && exit 0
site=$(apt-get indextargets --format '$(SITE)' 'Created-By: Packages' | grep -v security | head -n 1)
mkdir -p "$dir/apt/lists/partial"
cd "$dir/apt"
printf 'deb %s trixie main\ndeb-src %s trixie main\n' "$site" "$site" >sources.list
: >status
trixie() {
  apt-get -qq -o Dir::State="$PWD" -o Dir::State::status="$PWD/status" -o Dir::Cache="$PWD" -o APT::Sandbox::User="$(id -un)" \
    -o Dir::Etc::SourceList="$PWD/sources.list" -o Dir::Etc::SourceParts=/dev/null --no-install-recommends "$@"
}
trixie update
trixie source rust-ripgrep
{
  trixie --simulate build-dep rust-ripgrep
  trixie --simulate install librust-serde-derive-dev librust-serde-json-dev librust-cc-dev
} | awk '$1 == "Inst" && $2 ~ /^librust-/ { print $2 }' | sort -u >crates
# shellcheck disable=SC2046
trixie download $(cat crates)
for package in *.deb; do dpkg-deb --extract "$package" unpacked; done
rm -rf ../vendor rust-ripgrep-*/Cargo.lock rust-ripgrep-*/.cargo rust-ripgrep-*/.pc rust-ripgrep-*/debian
mv unpacked/usr/share/cargo/registry ../vendor
mv rust-ripgrep-*/ ../ripgrep
cd .. && rm -rf apt
