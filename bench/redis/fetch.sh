#!/bin/sh
# fetch.sh DIRECTORY [PACKAGE]: the sources of redis, or another package, as this machine's Debian has them, at
# DIRECTORY/PACKAGE. Needs dpkg-dev; 3 MB.
set -eu
cd "${1:?usage: fetch.sh DIRECTORY [PACKAGE]}"
package=${2:-redis}
mkdir -p lists/partial
# shellcheck disable=SC2016 # apt-get expands the format.
apt-get indextargets --format 'deb-src $(SITE) $(RELEASE) main' | grep -v 'security\|updates' | head -n 1 >sources.list
# Lists of its own: those of the machine stay as they are.
set -- -qq -o "Dir::Etc::sourcelist=$PWD/sources.list" -o Dir::Etc::sourceparts=- -o "Dir::State::lists=$PWD/lists" \
  -o "Dir::Cache=$PWD" -o "APT::Sandbox::User=$(id -un)"
apt-get "$@" update
apt-get "$@" source "$package"
mv "$package"-*/ "$package"
