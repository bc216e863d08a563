/** The shell script by which an action of the Remote Execution API runs on the machine that builds. */

/** Of what an action prints so much is in its log as well; all of it is in its result. */
const PRINTED_BYTES_MAX = 1024 * 1024

/** What the script leaves in its output beside the places with the outputs of the action. */
export const LEFT = { stdout: 'stdout', stderr: 'stderr' } as const

/** Where the action works, and where its inputs are, which its links lead to. */
export const INPUTS = '/build/in/inputs/work'
const TOP = '/build/out'
export const WORK = `${TOP}/work`
/** Further directories that an action may write to. */
const SPARE = ['/build/tmp', '/build/home']

/** Messages of programs that could not write, or that have no year 1970, from which all inputs are; in upper or lower case. */
const REFUSED = [
  'permission denied',
  'read-only file system',
  'accessdenied',
  'timestamps before 1980',
] as const

/** Runs an action once more, with copies of its inputs, if it has failed with one of these messages. */
const AGAIN_WITH_COPIES = `if [ "$code" != 0 ] && grep -qi ${REFUSED.map((text) => `-e '${text}'`).join(' ')} "$out/${LEFT.stdout}" "$out/${LEFT.stderr}" 2>/dev/null; then
  if cp -RP "$inputs/work" "$top/again" && chmod -R u+w "$top/again" "$top/work"; then
    [ "$top" != '${TOP}' ] || { chmod -R u+w ${SPARE.join(' ')} && find ${SPARE.join(' ')} -mindepth 1 -delete; }
    rm -rf "$top/work" && mv "$top/again" "$top/work" && cd "$top/work/$directory" || exit 125
    run "$@"
  else rm -rf "$top/again"; fi
fi
`

/**
 * $1 is the directory below `work` in which the action begins, $2 the number of its outputs; then come these, its whole
 * environment and its command. `$inputs` has `work` and `out` as they are at the beginning (working-tree.ts).
 *
 * The action finds real directories, in which it may write, with a link to each file: so `find` and `tar` see what they
 * would see anywhere, and no file is copied. Of all that is there at the end only its outputs are kept, whatever its exit
 * status is, those of each directory in a place of their own. Each program that this would start takes as long as a small action, so there are few.
 *
 * Files that links lead to are read-only, and so is what `cp` makes of them. They are all from 1970, which no zip archive can
 * say. An action that has failed for one of these reasons is run once more from the beginning, with inputs that are new files
 * of its own: only then are they copied.
 */
export const ACTION_SCRIPT = scriptAfter(
  'cp -RPs --no-preserve=mode "$inputs/"* "$top" 2>/dev/null || { cp -RPs "$inputs/"* "$top" && chmod -R u+w "$top"; } || exit 125',
  AGAIN_WITH_COPIES,
)

/**
 * The same with a copy of each file, and so without a second run. It is for commands that tell files from links, as
 * `find -type f` and `tar` do.
 */
export const COPYING_SCRIPT = scriptAfter(
  '{ cp -RP "$inputs/"* "$top" && chmod -R u+w "$top"; } || exit 125',
)

/** Begins with what brings the inputs to where the action works. */
function scriptAfter(layOut: string, afterRun = ''): string {
  return `top=\${out%/*}
${layOut}
directory=$1
cd "$top/work/$directory" || exit 125
count=$2
shift 2
run() {
  (shift "$count" && exec env -i "$@") >"$out/${LEFT.stdout}" 2>"$out/${LEFT.stderr}" </dev/null
  code=$?
}
run "$@"
${afterRun}[ ! -s "$out/${LEFT.stdout}" ] || head -c ${PRINTED_BYTES_MAX} "$out/${LEFT.stdout}"
[ ! -s "$out/${LEFT.stderr}" ] || head -c ${PRINTED_BYTES_MAX} "$out/${LEFT.stderr}" >&2
keep() {
  [ $# = 0 ] || mv -f -- "$@" "$out/$at" 2>/dev/null || for one; do
    # A directory that is read-only does not move.
    [ -L "$one" ] || [ ! -d "$one" ] || chmod u+w -- "$one"
    [ ! -e "$one" ] && [ ! -L "$one" ] || mv -f -- "$one" "$out/$at" || exit 125
  done
}
place=none
at=-1
for path; do
  [ "$place" != none ] || set --
  [ "$count" != 0 ] || break
  count=$((count - 1))
  [ "$place" = "\${path%"\${path##*/}"}" ] || { keep "$@"; set --; place=\${path%"\${path##*/}"}; at=$((at + 1)); }
  [ ! -e "$path" ] && [ ! -L "$path" ] || set -- "$@" "$path"
done
keep "$@"
exit "$code"`
}
