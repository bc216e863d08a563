/**
 * Places inputs at `./NAME` in a build's working directory. Inputs are normally read-only and found through variables.
 * For a `placed` or `writable` input, a shell prelude links or copies it before the builder runs. Copied files share
 * one mtime, so make and automake see nothing as stale. The prelude is part of the derivation, so it works on nodes of
 * any version.
 */
import type { Derivation } from '../../wire/jobs/derivation.ts'

export interface WorkdirInput {
  readonly name: string
  /** The environment variable that holds the input's path. */
  readonly variable: string
  /** Whether to make a writable copy instead of a symlink. */
  readonly isWritable: boolean
}

/** Variable prefix for inputs whose names are not valid variable names. These variables are hidden from the builder. */
export const INTERNAL_INPUT_ENV_PREFIX = 'mesh_input_'

/**
 * Script that links or copies inputs into the working directory. Arguments: each input's kind, name and variable, then
 * `--` and the builder's command. A rerun keeps existing copies and recreates the links.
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
    case $3 in ${INTERNAL_INPUT_ENV_PREFIX}*) unset "$3" ;; *) eval "export $3=\\"\\$PWD/\\$2\\"" ;; esac
  fi
  shift 3
done
shift
PATH=$mesh_path
exec "$@"`

/** Wraps the builder in the script that places the inputs. */
export function withWorkdirInputs(
  { builder, args, tools, env }: Pick<Derivation, 'builder' | 'args' | 'tools' | 'env'>,
  inputs: readonly WorkdirInput[],
): Pick<Derivation, 'builder' | 'args' | 'tools'> {
  if (inputs.length === 0) return { builder, args, tools }
  const words = inputs
    .toSorted((a, b) => (a.name < b.name ? -1 : 1))
    .flatMap(({ name, variable, isWritable }) => [isWritable ? 'copy' : 'link', name, variable])
  // Declare the wrapped builder as a tool, so that its contents still affect the cache key.
  const [, program] =
    /^(?:(?:\/usr)?\/bin\/)?([A-Za-z0-9_+][A-Za-z0-9_+.-]{0,63})$/.exec(builder) ?? []
  // If PATH includes input directories, a bare program name may refer to an input rather than a host tool.
  const isOfHost =
    program !== undefined && (builder.includes('/') || env['PATH']?.includes('/build/') !== true)
  return {
    builder: '/bin/sh',
    args: ['-c', SCRIPT, 'mesh-inputs', ...words, '--', builder, ...args],
    tools: !isOfHost || program === 'sh' ? tools : [...new Set([...tools, program])].toSorted(),
  }
}
