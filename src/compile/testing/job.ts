/** Turns a test into a job: the observer, the conditions under which the harness has started it, and its files. */
import { readFileSync, readlinkSync } from 'node:fs'
import type { Context } from '../../client/invocation/context.ts'
import { randomId } from '../../base/random.ts'
import { isPrivateVariable, type SecretValueSet } from '../inputs/secret-values.ts'
import { generatedFile, layerOf, type CompileJob, type LayerEntry } from '../job/derivation.ts'
import { TMP_IN_IMAGE } from '../job/layer-tree.ts'
import { LAUNCHERS, withoutLaunchers } from '../local/launcher-path.ts'
import { LocalOnly } from '../local/local-only.ts'
import { JOB_DIRECTORY, type View } from './inputs/layer.ts'

export const OBSERVER_IN_IMAGE = `${JOB_DIRECTORY}/mesh-test`
const SCRIPT = `[ ! -d ${TMP_IN_IMAGE} ] || cp -Rp ${TMP_IN_IMAGE}/. /tmp || exit 125
exec ${OBSERVER_IN_IMAGE} run "$out" "$@"`
/** `mesh with` has set these for compiles, which a worker runs itself. */
const OF_MESH = /^(?:MESH_.*|CCACHE_DISABLE)$/

export interface TestEnvironment {
  readonly env: Readonly<Record<string, string>>
  /** The names of the variables that stay on this machine. */
  readonly withheld: readonly string[]
}

/** Throws LocalOnly. */
export function environmentOf({ env }: Context, secrets: SecretValueSet): TestEnvironment {
  const all = Object.entries({
    ...env,
    PATH: env['PATH'] && withoutLaunchers(env['PATH']),
  }).flatMap(([name, value]): [string, string][] =>
    value === undefined || OF_MESH.test(name) || value.includes(`/${LAUNCHERS}/`)
      ? []
      : [[name, value]],
  )
  const [garbled] = all.find(([name, value]) => (name + value).includes('\uFFFD')) ?? []
  if (garbled !== undefined) throw new LocalOnly(`${garbled} is not UTF-8`)
  const { sent = [], withheld = [] } = Object.groupBy(all, ([name, value]) =>
    isPrivateVariable(name, value, secrets) ? 'withheld' : 'sent',
  )
  return { env: Object.fromEntries(sent), withheld: withheld.map(([name]) => name).toSorted() }
}

export interface TestJob {
  readonly words: readonly string[]
  readonly env: TestEnvironment['env']
  readonly limitMs: number
  /** The directories below which the test may write. */
  readonly roots: readonly string[]
  readonly view: View
  readonly observer: LayerEntry
}

export function jobOf(context: Context, test: TestJob): CompileJob {
  const { words, env, view, observer } = test
  const fields = [...conditionsOf(context, test), context.cwd, ...test.roots, '']
  const variables = Object.entries(env).map((pair) => pair.join('='))
  const spec = generatedFile(`${JOB_DIRECTORY}/spec`, [...fields, ...variables, ''].join('\0'))
  const [own, ...shared] = view.map(({ encoded }) => encoded)
  return {
    ...{ script: SCRIPT, words, cwd: context.cwd, outputDirectories: [], images: [] },
    // A test that is repeated must really run again.
    env: { mesh_run: randomId(context.random, 'run') },
    isUncached: true,
    layers: [layerOf([...(own?.entries ?? []), spec, observer]), ...shared],
  }
}

/** Returns the first two words of the observer's `spec`. Throws LocalOnly. */
function conditionsOf({ pid, stdout, stderr }: Context, { limitMs }: TestJob): string[] {
  if (stdout.isTty || stderr.isTty) throw new LocalOnly('it has a terminal')
  const text = ['status', 'limits']
    .map((name) => readFileSync(`/proc/${pid}/${name}`, 'latin1'))
    .join('')
  const fieldOf = (name: string): string =>
    new RegExp(`^${name}[ \t]*(.*)`, 'm').exec(text)?.[1]?.trim() ?? ''
  const numberOf = (name: string): string => /^\d+/.exec(fieldOf(name))?.[0] ?? '-1'
  const [input, out, err] = [0, 1, 2].map((fd) => readlinkSync(`/proc/${pid}/fd/${fd}`))
  const numbers = [
    ...[
      Math.ceil(limitMs),
      numberOf('Uid:'),
      numberOf('Gid:'),
      Number.parseInt(fieldOf('Umask:'), 8),
    ],
    ...[numberOf('Max stack size'), numberOf('Max open files')],
    ...[Number(out === err), Number(input !== '/dev/null')],
  ]
  return [numbers.join(' '), fieldOf('Groups:')]
}
