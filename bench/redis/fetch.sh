#!/bin/sh
# fetch.sh DIRECTORY: the sources of redis as this machine's Debian has them, at DIRECTORY/redis. Needs dpkg-dev; 3 MB.
set -eu
cd "${1:?usage: fetch.sh DIRECTORY}"
mkdir -p lists/partial
apt-get indextargets --format 'deb-src $(SITE) $(RELEASE) main' | grep -v 'security\|updates' | head -n 1 >sources.list
# Lists of its own: those of the machine stay as they are.
set -- -qq -o "Dir::Etc::sourcelist=$PWD/sources.list" -o Dir::Etc::sourceparts=- -o "Dir::State::lists=$PWD/lists" \
  -o "Dir::Cache=$PWD" -o "APT::Sandbox::User=$(id -un)"
apt-get "$@" update
apt-get "$@" source redis
mv redis-*/ redis
