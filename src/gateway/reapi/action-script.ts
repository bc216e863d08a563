/** The shell script by which an action of the Remote Execution API runs on a worker. */
import { INPUTS_MOUNTED_ENV_VAR } from '../../wire/jobs/remote-action.ts'
import type { OutputGroup } from './working-tree.ts'
import { shellQuote } from '../../base/quote.ts'

/** Maximum bytes of each output stream that are copied to the log. The result has all of them. */
const PRINTED_BYTES_MAX = 1024 * 1024

/** Names of the files in the script's output that hold the action's stdout and stderr. */
export const OUTPUT_STREAM_FILES = { stdout: 'stdout', stderr: 'stderr' } as const

/** The input root of the action while it runs. */
export const INPUT_ROOT_PATH = '/build/out/work'

/** Returns the script's arguments for the outputs: per group, `copy:DIRECTORY` or `move:DIRECTORY` and its paths. */
export const outputArguments = (places: readonly OutputGroup[]): string[] =>
  places.flatMap(({ parent, paths, isCopied }) => [
    `${isCopied ? 'copy' : 'move'}:${parent}`,
    ...paths.map((path) => `./${path || '.'}`),
  ])

/**
 * $1 is the directory below `work` in which the action starts, and $2 the number of the words that describe its outputs.
 * After those come its whole environment and its command. `$inputs` has `work` and `out` as they are at the start
 * (working-tree.ts); the script copies them unless the worker has mounted them (wire/jobs/remote-action.ts).
 *
 * Only the outputs are kept, whatever the exit status is. Copies come before moves, since an output that is reached through
 * a link or lies in another output must be found before that one is gone. Starting a program takes as long as a small
 * action, so there is one `mv` for each directory. The text is part of each action's cache key. After a failure it empties
 * the other directories, since a worker keeps a failed build's files only up to a size.
 */
const scriptWith = (afterEachOutput: string): string => `top=\${out%/*}
[ -n "\${${INPUTS_MOUNTED_ENV_VAR}-}" ] || { cp -RP "$inputs/"* "$top" && chmod -R u+w "$top"; } || exit 125
cd "$top/work/$1" || exit 125
count=$2
shift 2
(shift "$count" && exec env -i -- "$@") >"$out/${OUTPUT_STREAM_FILES.stdout}" 2>"$out/${OUTPUT_STREAM_FILES.stderr}" </dev/null
code=$?
[ ! -s "$out/${OUTPUT_STREAM_FILES.stdout}" ] || head -c ${PRINTED_BYTES_MAX} "$out/${OUTPUT_STREAM_FILES.stdout}"
[ ! -s "$out/${OUTPUT_STREAM_FILES.stderr}" ] || head -c ${PRINTED_BYTES_MAX} "$out/${OUTPUT_STREAM_FILES.stderr}" >&2
copy() { cp -RPp "$@" "$out/$at" || exit 125; }
move() {
  mv -f "$@" "$out/$at" 2>/dev/null || for one; do
    # A directory that is read-only does not move.
    [ -L "$one" ] || [ ! -d "$one" ] || chmod -R u+w "$one"
    [ ! -e "$one" ] && [ ! -L "$one" ] || { rm -rf "$out/$at/\${one##*/}" && mv -f "$one" "$out/$at"; } || exit 125
  done
}
keep() {
  left=$count at=-1 is_first=1
  for word; do
    [ -z "$is_first" ] || { set --; is_first=; }
    [ "$left" != 0 ] || break
    left=$((left - 1))
    case $word in
      ./*) [ "$how" != "$pass" ] || { [ ! -e "$word" ] && [ ! -L "$word" ]; } || set -- "$@" "$word"${afterEachOutput} ;;
      *)
        [ $# = 0 ] || "$pass" "$@"
        set --
        at=$((at + 1)) how=\${word%%:*} parent=./\${word#*:}
        case $copied in *" $at "*) how=copy ;; esac
        while [ "$pass$how" = copymove ] && [ "$parent" != . ]; do
          [ ! -L "$parent" ] || { how=copy copied="$copied $at "; }
          parent=\${parent%/*}
        done ;;
    esac
  done
  [ $# = 0 ] || "$pass" "$@"
}
copied=
for pass in copy move; do keep "$@"; done
[ "$code" = 0 ] || [ -n "\${${INPUTS_MOUNTED_ENV_VAR}-}" ] || {
  cd / && chmod -R u+w "$top/work" && rm -rf "$top/work"
  [ "$top" != /build/out ] || find /build/tmp /build/home /build/work -mindepth 1 -delete
} 2>/dev/null
exit "$code"`

/** This text is part of the key of each job, so a change makes all cached results miss. */
export const ACTION_SCRIPT = scriptWith('')

/**
 * The script for outputs that are listed in the input `declared`, and not in its arguments. It moves them in batches,
 * because a shell copies its whole list to append a word.
 */
export const MANY_OUTPUTS_SCRIPT = `. "$declared"
${scriptWith('; [ $# -lt 200 ] || { "$pass" "$@"; set --; }')}`

/** Returns the text of the input `declared`, which inserts the words of `outputArguments` into the script's arguments. */
export const declaredOutputsText = (words: readonly string[]): string => `directory=$1
shift 2
set -- "$directory" ${words.length} ${words.map(shellQuote).join(' ')} "$@"
`
