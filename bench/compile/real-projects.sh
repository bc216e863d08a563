#!/bin/sh
# real-projects.sh DIR: puts the sources of the bench `projects` at DIR, for MESH_REAL_PROJECTS=DIR, and installs the
# Debian packages that build them. Needs root.
set -eu
mkdir -p "${1:?usage: real-projects.sh DIR}/apt/lists/partial"
cd "$1/apt"
apt-get install -qq -y --no-install-recommends cmake ninja-build meson scons gfortran golang-go debhelper autoconf \
  automake libtool pkg-config libglib2.0-dev libapr1-dev libaprutil1-dev libssl-dev zlib1g-dev liblz4-dev qtbase5-dev \
  python3-dev python3-setuptools-scm python3-pkgconfig libboost-log-dev libboost-locale-dev libboost-nowide-dev gettext \
  liblua5.2-dev
sources() {
  apt-get -qq -o "Dir::Etc::sourcelist=$PWD/sources.list" -o Dir::Etc::sourceparts=- -o "Dir::State::lists=$PWD/lists" \
    -o "Dir::Cache=$PWD" -o "APT::Sandbox::User=$(id -un)" "$@"
}
# shellcheck disable=SC2016 # apt-get expands the format.
apt-get indextargets --format 'deb-src $(SITE) $(RELEASE) main' | grep -v 'security\|updates' | head -n 1 >sources.list
sources update
for package in jansson libslirp libcbor serf termbox tree python-lz4 golang-github-bmatsuo-lmdb-go lbfgsb leatherman luabind qhttpengine; do
  [ ! -d "../$package" ] || continue
  sources source --download-only "$package"
  dpkg-source -q --no-check --no-copy -x "$package"_*.dsc "../$package"
done
[ -f ../jansson/configure ] || autoreconf -fi ../jansson
if [ ! -d ../bcrypt ]; then
  npm install --silent --prefix . --ignore-scripts --install-strategy nested bcrypt@6.0.0
  mv node_modules/bcrypt ..
fi
