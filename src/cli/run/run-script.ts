/** The shell script that wraps a `mesh run` command on the worker. */

/** Renames user variables that clash with the script's own. The script restores them for the command. */
export const escapedVariableName = (variable: string): string =>
  variable === 'out' || variable === 'inputs' ? `mesh_own_${variable}` : variable

/** Variable that holds the command's PATH if it differs from the derivation's. */
export const ORIGINAL_PATH_ENV = 'mesh_own_PATH'

/**
 * The wrapper script. Arguments: the number of outputs, their paths (outermost first), then the command.
 *
 * Inputs are read-only and dated 1970, so the script makes writable copies. The script `mesh_times` gives them their real
 * mtimes, and `$mesh_since` the newest. Without it, all get one mtime, which zip can represent and which keeps `make`
 * from seeing generated files as stale. A rerun in a kept directory leaves its files unchanged.
 * An input symlink that points outside the inputs is replaced if an output directory needs its path.
 *
 * If an output exists without real times, the inputs get the current time, and the outputs an earlier one, for `make`.
 * With inputs of 1980, ninja would believe the times in its log, and a command that prunes by age would remove all outputs.
 *
 * Other optional inputs are `mesh_chmod`, a script that sets the modes of the copies, `mesh_links` (output-links.ts), and
 * `mesh_stdin`. With `mesh_blocks`, the command reads from a pipe whose other end it holds itself. The optional output
 * `mesh_report` gets the number of bytes left in `mesh_stdin`, and facts about the outputs (run-modes.ts). It has no times
 * or inodes, so that equal runs have equal results.
 *
 * The shell provides exit codes 126, 127 and 128+N. `exec` bypasses builtins, and the shell's message about a killed
 * command is kept out of stderr. Until the command exits, all script variables start with `mesh_`, to avoid overwriting
 * the user's exported variables.
 *
 * If no outputs are declared, the script prints a line naming the files newer than `$mesh_since`, which are not
 * downloaded. It skips the search in an empty directory, saving three processes.
 */
export const RUN_SCRIPT = `mesh_path=\${${ORIGINAL_PATH_ENV}-$PATH} mesh_since=$out.since mesh_is_new= mesh_made= mesh_before= mesh_is_dated= mesh_mark=
PATH=$mesh_path:/usr/bin:/bin
if [ -n "\${inputs-}" ] && [ -z "\${MESH_RERUN-}" ]; then
  cp -RPp "$inputs/." . 2>/dev/null || { mesh_is_new=1; chmod -R u+w . && cp -RP "$inputs/." .; } || exit 125
  chmod -R u+w . || exit 125
  : > "$mesh_since"
  find . "$mesh_since" ! -type l -exec touch -t 198001020000 {} + 2>/dev/null || mesh_is_new=1
  if [ -n "\${mesh_times-}" ]; then
    mesh_touch() {
      mesh_time=$1 mesh_second=$2; shift 2
      touch -c -d "@$mesh_time" "$@" || touch -c -d "@$mesh_second" "$@" || mesh_is_dated=
    }
    mesh_is_dated=1; . "$mesh_times" 2>/dev/null
  fi
  [ -z "\${mesh_links-}" ] || . "$mesh_links" > "$out.links" 2>/dev/null
  [ -z "\${mesh_chmod-}" ] || . "$mesh_chmod"
fi
mkdir -p "$out" || exit 125
umask "$mesh_umask"
mesh_count=$1; shift
while [ "$mesh_count" -gt 0 ]; do
  mesh_quoted=$(printf '%s.' "$1" | sed "s/'/'\\\\\\\\''/g"); mesh_made="$mesh_made '\${mesh_quoted%.}'"
  case $1 in */*)
    [ ! -L "./\${1%%/*}" ] || [ -e "./\${1%%/*}" ] || rm "./\${1%%/*}"
    mkdir -p "./\${1%/*}" || exit 125 ;;
  esac
  if [ ! -e "./$1" ] || [ -n "\${MESH_RERUN-}" ]; then :
  elif [ -n "$mesh_is_dated" ]; then mesh_mark=$mesh_since
  else
    if [ -z "$mesh_before" ]; then
      mesh_before=$(($(date +%s) - 2))
      touch "$mesh_since" && find . ! -type l -exec touch -r "$mesh_since" {} +
    fi
    find "./$1" ! -type l -exec touch -d "@$mesh_before" {} + || find "./$1" ! -type l -exec touch -t 198001011200 {} +
    [ -L "./$1" ] || touch -r "./$1" "\${mesh_mark:=$out.before}"
  fi 2>/dev/null
  shift; mesh_count=$((mesh_count - 1))
done
[ -z "\${mesh_stdin-}" ] || exec < "$mesh_stdin"
mesh_command() ( (
  [ -z "\${mesh_own_out+is}" ] || export out="$mesh_own_out"
  [ -z "\${mesh_own_inputs+is}" ] || export inputs="$mesh_own_inputs"
  unset mesh_own_out mesh_own_inputs ${ORIGINAL_PATH_ENV} mesh_chmod mesh_times mesh_links mesh_stdin mesh_blocks mesh_report mesh_umask mesh_run
  PATH=$mesh_path
  exec "$@" 2>&3 3>&-
); exit $? )
if [ -n "\${mesh_blocks-}" ] && [ -z "\${MESH_RERUN-}" ]; then : | mesh_command "$@" <> /proc/self/fd/0
else mesh_command "$@"
fi 3>&2 2>/dev/null || exit
[ -z "\${mesh_report-}" ] || { [ -n "\${mesh_stdin-}" ] && wc -c 2>/dev/null || echo; } > "$mesh_report" || exit 125
[ -z "\${mesh_links-}" ] || { . "$mesh_links" | grep -Fxf "$out.links" | cut -d '|' -f 2-; } >> "$mesh_report" 2>/dev/null
eval "set -- $mesh_made"
for path do
  if [ -e "$out/$path" ] || [ -L "$out/$path" ]; then continue; fi
  if [ ! -e "$path" ] && [ ! -L "$path" ]; then printf 'mesh: the command did not make %s\\n' "$path" >&2; exit 125; fi
  case $path in */*)
    mkdir -p "$out/\${path%/*}" || exit 125
    [ -w "./\${path%/*}" ] || chmod u+w "./\${path%/*}" ;;
  esac
  if [ -L "./$path" ]; then :
  elif [ -d "./$path" ]; then find "./$path" ! -type l -exec stat -c '%a %n//' {} +; chmod -R u+rwX "./$path"
  else stat -c '%a %n//' "./$path"; [ -r "./$path" ] || chmod u+r "./$path"
  fi >> "$mesh_report" 2>/dev/null
  [ -z "$mesh_mark" ] || find "./$path" -type f -newer "$mesh_mark" -exec stat -c '0 new %n//' {} + >> "$mesh_report" 2>/dev/null
  mv "./$path" "$out/$path" || exit 125
done
[ "$#$mesh_is_new" = 0 ] || exit 0
set -- *
[ "$*" != '*' ] || exit 0
find . -type f \${inputs:+-newer "$mesh_since"} 2>/dev/null | sort | {
  count=0 last= names= options=
  while IFS= read -r path; do
    path=\${path#./}; top=\${path%%/*}
    [ -e "\${inputs-/dev/null}/$top" ] || path=$top
    case /$path in "/$last" | */.* | *__pycache__* | *[!A-Za-z0-9_./+@%=:,-]*) continue ;; esac
    last=$path; count=$((count + 1))
    [ "$count" -gt 3 ] || { names="$names\${names:+, }$path"; options="$options -o $path"; }
  done
  [ "$count" -le 3 ] || names="$names and $((count - 3)) more"
  [ "$count" = 0 ] || printf 'mesh: not brought back: %s (mesh run%s -- ...)\\n' "$names" "$options" >&2
}
exit 0`
