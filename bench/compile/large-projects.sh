#!/bin/sh
# large-projects.sh DIR: puts Debian's Linux, configured as tinyconfig, a part of its LLVM, ninja, TagLib and libjpeg-turbo at
# DIR, for the benches `large`, `farm`, `pipeline` and `feed`: MESH_LARGE_PROJECTS=DIR. Needs flex, bison, m4 and bc; downloads 300 MB, and installs nothing.
set -eu
mkdir -p "${1:?usage: large-projects.sh DIR}/apt/lists/partial"
cd "$1/apt"
sources() {
  apt-get -qq -o "Dir::Etc::sourcelist=$PWD/sources.list" -o Dir::Etc::sourceparts=- -o "Dir::State::lists=$PWD/lists" \
    -o "Dir::Cache=$PWD" -o "APT::Sandbox::User=$(id -un)" "$@"
}
# shellcheck disable=SC2016 # apt-get expands the format.
apt-get indextargets --format 'deb-src $(SITE) $(RELEASE) main' | grep -v 'security\|updates' | head -n 1 >sources.list
sources update
for package in ninja-build taglib libjpeg-turbo; do
  [ ! -d "../$package" ] || continue
  sources source --download-only "$package"
  mkdir "$package"
  tar -xf "$package"_*.orig.tar.?z -C "$package" --strip-components=1
  mv "$package" ..
done
if [ ! -d ../linux ]; then
  apt-get -qq -o "APT::Sandbox::User=$(id -un)" download linux-source-6.1
  dpkg-deb --fsys-tarfile linux-source-*.deb | tar -xO ./usr/src/linux-source-6.1.tar.xz | tar -xJ --exclude=asic_reg --exclude=dts
  make -s -C linux-source-6.1 tinyconfig >/dev/null
  make -s -C linux-source-6.1 prepare
  # The bench copies the tree, and builds none of these files.
  (cd linux-source-6.1 && find arch drivers net sound Documentation tools -type f ! -name 'K*' ! -name 'Makefile*' |
    grep -vE '^(arch/x86|tools/(include|arch/x86)|drivers/(base|char|clocksource|rtc))/' | xargs -d '\n' rm)
  mv linux-source-6.1 ../linux
fi
if [ ! -d ../llvm ]; then
  # The development package has the generated headers, which would otherwise need TableGen to be built.
  apt-get -qq -o "APT::Sandbox::User=$(id -un)" download llvm-14-dev
  mkdir -p llvm/include
  dpkg-deb --fsys-tarfile llvm-14-dev_*.deb | tar -x -C llvm/include --strip-components=4 ./usr/include
  sources source --download-only llvm-toolchain-14
  tar -xf llvm-toolchain-14_*.orig.tar.xz -C llvm --strip-components=5 --wildcards --no-wildcards-match-slash '*/llvm/lib/Transforms/Utils/*.cpp'
  mv llvm ..
fi
cd .. && rm -rf apt
