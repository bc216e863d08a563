#!/bin/sh
# mesh @VERSION@ for @PLATFORM@: mesh, mesh-node and mesh-serve in one self-extracting file. Its own name or its first
# argument selects the program. The first run unpacks the archive that follows this script.
# Variables start with _mesh_, because an assignment would change a variable of the same name that the user has exported.
set -eu
_mesh_id=@ID@
_mesh_file=$0
case $_mesh_file in /*) ;; *) _mesh_file=$PWD/$_mesh_file ;; esac
_mesh_name=${0##*/}
case ${1:-} in mesh | mesh-node | mesh-serve) _mesh_name=$1; shift ;; esac
case $_mesh_name in mesh-node | mesh-serve) ;; *) _mesh_name=mesh ;; esac
# A shell drops variables such as `a-b`, so commands that run the user's programs or a generator get a copy:
# see caller-environment.ts.
case "$_mesh_name $* " in "mesh-"*) ;; *" cc "* | *" with "* | *" make "* | *" thinlto "* | *" jobserver "* | *.[jt]s" "* | *.[cm][jt]s" "*)
  if [ "${MESH_ENVIRON:+${MESH_ENVIRON% *}}" != $$ ] && [ -r /proc/self/environ ]; then
    _mesh_count=0
    for _mesh_piece in $(PATH=/usr/bin:/bin:${PATH:-} exec base64 -w 100000 2>/dev/null); do
      if [ $_mesh_count = 8 ]; then _mesh_count=0; break; fi
      export "MESH_ENVIRON_$_mesh_count=$_mesh_piece"
      _mesh_count=$((_mesh_count + 1))
    done </proc/self/environ
    export MESH_ENVIRON="$$ $_mesh_count"
  fi
esac

_mesh_why='no directory may be written'
# bin/mesh takes that of the machine where the one in this file does not run.
has_node() { node -e 'process.exit(process.versions.node.localeCompare("26.15", "en", { numeric: true }) < 0 ? 1 : 0)' 2>/dev/null; }
# Only what this user has made is run, and only where programs may run.
is_ours() { [ -d "$1" ] && [ ! -h "$1" ] && [ -O "$1" ]; }
# What the superuser has unpacked, and nobody else can write, is good for all users.
is_roots() {
  # shellcheck disable=SC2046 # The fields of the line become the arguments.
  set -- $(ls -ldn "$1" 2>/dev/null)
  case ${1:-}:${3:-} in d????-??-?*:0) ;; *) return 1 ;; esac
}
unpack() {
  mkdir -p "$1" 2>/dev/null && is_ours "$1" && chmod 755 "$1" && _mesh_new=$(mktemp -d "$1/new.XXXXXX" 2>/dev/null) || return 1
  if ! tail -c +@START@ "$_mesh_file" | gzip -dc 2>/dev/null | tar -xf - -C "$_mesh_new" 2>/dev/null; then
    _mesh_why="$1 has no room for 200 MB, or the file is damaged"
  elif ! _mesh_said=$("$_mesh_new/@NODE@" --version 2>&1) && ! has_node; then
    _mesh_why=$_mesh_said
  else
    chmod 755 "$_mesh_new"
    # Whoever was faster has unpacked the same.
    [ -d "$1/$_mesh_id" ] || mv "$_mesh_new" "$1/$_mesh_id"
  fi
  rm -rf "$_mesh_new"
  [ -d "$1/$_mesh_id" ]
}
_mesh_common=/var/cache/mesh
if [ "$(id -u)" = 0 ]; then
  _mesh_first=$_mesh_common
else
  _mesh_first=${XDG_CACHE_HOME:-${HOME:-/nowhere}/.cache}/mesh
  if [ -z "${MESH_PROGRAMS:-}" ] && is_roots $_mesh_common && is_roots $_mesh_common/programs && is_roots "$_mesh_common/programs/$_mesh_id"; then
    export MESH_FILE="$_mesh_file"
    exec "$_mesh_common/programs/$_mesh_id/bin/$_mesh_name" "$@"
  fi
fi
for _mesh_place in "${MESH_PROGRAMS:-$_mesh_first/programs}" "/var/tmp/mesh-$(id -u)" "/tmp/mesh-$(id -u)" "/run/mesh-$(id -u)"; do
  if { is_ours "$_mesh_place" && is_ours "$_mesh_place/$_mesh_id"; } || unpack "$_mesh_place"; then
    export MESH_FILE="$_mesh_file"
    exec "$_mesh_place/$_mesh_id/bin/$_mesh_name" "$@"
  fi
done
case $_mesh_why in
  *libatomic.so*) _mesh_hint='install the package libatomic1 (Fedora, RHEL: libatomic)' ;;
  *libstdc++*) _mesh_hint='install the package libstdc++6' ;;
  *"format error"* | *"Syntax error"*) _mesh_hint="this file is for @PLATFORM@; get the one for $(uname -m)" ;;
  # So a shell says that there is no loader for the program.
  *"not found"*) _mesh_hint='its Node needs glibc 2.28; elsewhere, as on Alpine and NixOS, install Node 26.15 or newer first' ;;
  *) _mesh_hint='name a directory with 200 MB of room, where programs may run, in MESH_PROGRAMS' ;;
esac
echo "$_mesh_name: cannot start from $_mesh_file: $_mesh_why" >&2
echo "  help: $_mesh_hint" >&2
exit 69
