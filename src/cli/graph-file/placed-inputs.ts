/**
 * Inputs at `./NAME` of a build's working directory, whatever their names are. A build finds its inputs read-only in
 * variables. For an input with `placed` or `writable`, a few lines of shell before the builder link it into the working
 * directory, or copy it there. All files of a copy keep one time, so that make and automake find nothing out of date.
 * The lines are part of the derivation: every node can run them, whatever its version is.
 */
import type { Derivation } from '../../wire/jobs/derivation.ts'

export interface PlacedInput {
  /** Its name in the working directory. */
  readonly name: string
  /** The variable with its path. */
  readonly variable: string
  /** A copy that the build may change, instead of a link. */
  readonly isWritable: boolean
}

/** Begins the variables of inputs whose names cannot be variables; the builder does not see these. */
export const HIDDEN = 'mesh_input_'

/**
 * `$1` to `$3` are kind, name and variable of an input; after `--` comes the builder with its arguments. When a kept
 * directory is run again, its copies stay as they are, and its links are made anew.
 */
const SCRIPT = `mesh_path=$PATH; PATH=$PATH:/usr/bin:/bin
while [ "$1" != -- ]; do
  eval "mesh_from=\\\${$3-}"
  if [ -n "$mesh_from" ]; then
    [ -z "\${MESH_RERUN-}" ] || [ ! -L "./$2" ] || rm "./$2"
    if [ -n "\${MESH_RERUN-}" ] && [ -e "./$2" ]; then :
    elif [ "$1" = link ]; then ln -s "$mesh_from" "./$2"
    else
      cp -RPp "$mesh_from" "./$2" 2>/dev/null || { chmod -R u+w "./$2"; rm -rf "./$2"; cp -RP "$mesh_from" "./$2"; }
      [ -L "./$2" ] || chmod -R u+w "./$2"
    fi || { echo "mesh: the input $2 could not be placed" >&2; exit 125; }
    case $3 in ${HIDDEN}*) unset "$3" ;; *) eval "export $3=\\"\\$PWD/\\$2\\"" ;; esac
  fi
  shift 3
done
shift
PATH=$mesh_path
exec "$@"`

/** The builder and its arguments, with the inputs placed first. */
export function placedFirst(
  { builder, args, tools, env }: Pick<Derivation, 'builder' | 'args' | 'tools' | 'env'>,
  inputs: readonly PlacedInput[],
): Pick<Derivation, 'builder' | 'args' | 'tools'> {
  if (inputs.length === 0) return { builder, args, tools }
  const words = inputs
    .toSorted((a, b) => (a.name < b.name ? -1 : 1))
    .flatMap(({ name, variable, isWritable }) => [isWritable ? 'copy' : 'link', name, variable])
  // Its contents decide which results are interchangeable, as those of any builder do.
  const [, program] =
    /^(?:(?:\/usr)?\/bin\/)?([A-Za-z0-9_+][A-Za-z0-9_+.-]{0,63})$/.exec(builder) ?? []
  // Where PATH leads into the inputs, a name may be that of a program which no node has.
  const isOfHost =
    program !== undefined && (builder.includes('/') || env['PATH']?.includes('/build/') !== true)
  return {
    builder: '/bin/sh',
    args: ['-c', SCRIPT, 'mesh-inputs', ...words, '--', builder, ...args],
    tools: !isOfHost || program === 'sh' ? tools : [...new Set([...tools, program])].toSorted(),
  }
}
