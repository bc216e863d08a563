#!/bin/sh
# rust-projects.sh DIR: puts ripgrep, serde, tokio and clap with their dependencies at DIR, for the client tests and the
# bench of Rust: MESH_RUST_PROJECTS=DIR. The crates in `vendor` are Debian 13's; those in `vendor-1.63` are Debian 12's,
# which its rustc can compile. Needs apt and dpkg-source; about two minutes; nothing is run as root.
set -eu
dir=${1:?usage: rust-projects.sh DIR}
[ -d "$dir/vendor-1.63" ] && exit 0
# shellcheck disable=SC2016 # apt-get expands the format.
site=$(apt-get indextargets --format '$(SITE)' 'Created-By: Packages' | grep -v security | head -n 1)
crates='librust-serde-derive-dev librust-serde-json-dev librust-cc-dev librust-tokio-dev librust-clap-dev librust-clap-derive-dev'
mkdir -p "$dir/apt/lists/partial"
cd "$dir/apt"
: >status
debian() {
  apt-get -qq -o Dir::State="$PWD" -o Dir::State::status="$PWD/status" -o Dir::Cache="$PWD" -o APT::Sandbox::User="$(id -un)" \
    -o Dir::Etc::SourceList="$PWD/sources.list" -o Dir::Etc::SourceParts=/dev/null --no-install-recommends "$@"
}
# vendor NAME: unpacks $crates, and the crates that the file `plan` installs, into DIR/NAME.
# shellcheck disable=SC2046,SC2086
vendor() {
  debian --simulate install $crates >>plan
  debian download $(awk '$1 == "Inst" && $2 ~ /^librust-/ { print $2 }' plan | sort -u)
  for package in *.deb; do dpkg-deb --extract "$package" unpacked; done
  rm -rf "../$1" plan ./*.deb
  mv unpacked/usr/share/cargo/registry "../$1"
}

printf 'deb %s trixie main\ndeb-src %s trixie main\n' "$site" "$site" >sources.list
debian update
debian source rust-ripgrep
debian --simulate build-dep rust-ripgrep >plan
vendor vendor
rm -rf ../ripgrep rust-ripgrep-*/Cargo.lock rust-ripgrep-*/.cargo rust-ripgrep-*/.pc rust-ripgrep-*/debian
mv rust-ripgrep-*/ ../ripgrep

printf 'deb %s bookworm main\n' "$site" >sources.list
debian update
vendor vendor-1.63
cd .. && rm -rf apt
