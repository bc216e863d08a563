#!/bin/sh
# mesh @VERSION@ for @PLATFORM@: mesh, mesh-node and mesh-serve in one self-extracting file. Its own name or its first
# argument selects the program. The first run unpacks the archive that follows this script.
set -eu
id=@ID@
file=$0
case $file in /*) ;; *) file=$PWD/$file ;; esac
name=${0##*/}
case ${1:-} in mesh | mesh-node | mesh-serve) name=$1; shift ;; esac
case $name in mesh-node | mesh-serve) ;; *) name=mesh ;; esac
# A shell drops variables such as `a-b`, so commands that start the user's programs get a copy: see caller-environment.ts.
case "$name $* " in "mesh-"*) ;; *" cc "* | *" with "* | *" make "* | *" thinlto "* | *" jobserver "*)
  if [ "${MESH_ENVIRON:+${MESH_ENVIRON% *}}" != $$ ] && [ -r /proc/self/environ ]; then
    count=0
    for piece in $(PATH=/usr/bin:/bin:${PATH:-} exec base64 -w 100000 2>/dev/null); do
      if [ $count = 8 ]; then count=0; break; fi
      export "MESH_ENVIRON_$count=$piece"
      count=$((count + 1))
    done </proc/self/environ
    export MESH_ENVIRON="$$ $count"
  fi
esac

why='no directory may be written'
# bin/mesh takes that of the machine where the one in this file does not run.
has_node() { node -e 'process.exit(parseInt(process.versions.node) < 24 ? 1 : 0)' 2>/dev/null; }
# Only what this user has made is run, and only where programs may run.
is_ours() { [ -d "$1" ] && [ ! -h "$1" ] && [ -O "$1" ]; }
# What the superuser has unpacked, and nobody else can write, is good for all users.
is_roots() {
  set -- $(ls -ldn "$1" 2>/dev/null)
  case ${1:-}:${3:-} in d????-??-?*:0) ;; *) return 1 ;; esac
}
unpack() {
  mkdir -p "$1" 2>/dev/null && is_ours "$1" && chmod 755 "$1" && new=$(mktemp -d "$1/new.XXXXXX" 2>/dev/null) || return 1
  if ! tail -c +@START@ "$file" | gzip -dc 2>/dev/null | tar -xf - -C "$new" 2>/dev/null; then
    why="$1 has no room for 200 MB, or the file is damaged"
  elif ! said=$("$new/@NODE@" --version 2>&1) && ! has_node; then
    why=$said
  else
    chmod 755 "$new"
    # Whoever was faster has unpacked the same.
    [ -d "$1/$id" ] || mv "$new" "$1/$id"
  fi
  rm -rf "$new"
  [ -d "$1/$id" ]
}
common=/var/cache/mesh
if [ "$(id -u)" = 0 ]; then
  first=$common
else
  first=${XDG_CACHE_HOME:-${HOME:-/nowhere}/.cache}/mesh
  if [ -z "${MESH_PROGRAMS:-}" ] && is_roots $common && is_roots $common/programs && is_roots "$common/programs/$id"; then
    export MESH_FILE="$file"
    exec "$common/programs/$id/bin/$name" "$@"
  fi
fi
for place in "${MESH_PROGRAMS:-$first/programs}" "/var/tmp/mesh-$(id -u)" "/tmp/mesh-$(id -u)" "/run/mesh-$(id -u)"; do
  if { is_ours "$place" && is_ours "$place/$id"; } || unpack "$place"; then
    export MESH_FILE="$file"
    exec "$place/$id/bin/$name" "$@"
  fi
done
case $why in
  *libstdc++*) hint='install the package libstdc++6' ;;
  # So a shell says that there is no loader for the program.
  *"not found"*) hint='its Node needs glibc 2.28; elsewhere, as on Alpine and NixOS, install Node 24 or newer first' ;;
  *) hint='name a directory with 200 MB of room, where programs may run, in MESH_PROGRAMS' ;;
esac
echo "$name: cannot start from $file: $why" >&2
echo "  help: $hint" >&2
exit 69
