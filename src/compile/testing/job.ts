/** Turns a test into a job: the observer, the conditions under which the harness has started it, and its files. */
import { readFileSync, readlinkSync } from 'node:fs'
import type { Context } from '../../client/invocation/context.ts'
import { randomId } from '../../base/random.ts'
import { liveStatOf, readUnlessExited, statOf } from '../../proc/process-stat.ts'
import { launcherHomeOf } from '../cc/tool-hooks.ts'
import { generatedFile, layerOf, type CompileJob, type LayerEntry } from '../job/derivation.ts'
import { TMP_IN_IMAGE } from '../job/layer-tree.ts'
import { withoutLaunchers } from '../local/launcher-path.ts'
import { because } from '../local/local-reason.ts'
import { JOB_DIRECTORY, type View } from './inputs/layer.ts'
import { isOfMesh } from './inputs/user-variables.ts'
import { LIST_ENV } from './list.ts'
import { LocalTest } from './local-test.ts'
import { fieldIn } from '../../proc/proc-fields.ts'

export const OBSERVER_IN_IMAGE = `${JOB_DIRECTORY}/mesh-test`
const SCRIPT = `[ ! -d ${TMP_IN_IMAGE} ] || cp -Rp ${TMP_IN_IMAGE}/. /tmp || exit 125
exec ${OBSERVER_IN_IMAGE} run "$out" "$@"`
/** The launcher ignores this signal while it waits. */
const SIGPIPE_BIT = 1n << 12n

/**
 * Returns a test's context with the variables of its harness, from which mesh takes its settings. Those that the project
 * sets for the test are meant for the test, but it may still keep itself local.
 */
export function harnessContextOf(context: Context): Context {
  const path = `/proc/${liveStatOf(context.pid)?.parent}/environ`
  const words = readUnlessExited(() => readFileSync(path, 'utf8'))?.split('\0') ?? []
  const env: Context['env'] = Object.fromEntries(
    words.filter(Boolean).map((word) => word.split(/=(.*)/s, 2)),
  )
  if (env[LIST_ENV] === undefined) return context
  const { MESH_CC_LOCAL } = context.env
  return Object.create(context, {
    env: { value: { ...env, ...(MESH_CC_LOCAL && { MESH_CC_LOCAL }) } },
  })
}

/** Returns a test's variables for a worker. `dropped` names those that the user keeps here. Throws LocalOnly. */
export function environmentOf(
  { env }: Context,
  harness: Context,
  dropped: readonly string[],
): Record<string, string> {
  const home = launcherHomeOf(harness.env)
  const isLeftOut = (name: string, value: string): boolean =>
    env[name] === harness.env[name] &&
    (dropped.includes(name) ||
      isOfMesh(name, value) ||
      (home !== undefined && value.includes(home)))
  const sent = Object.entries({
    ...env,
    PATH: env['PATH'] && withoutLaunchers(env['PATH']),
  }).flatMap(([name, value]): [string, string][] =>
    value === undefined || isLeftOut(name, value) ? [] : [[name, value]],
  )
  for (const [name, value] of sent) {
    if ((name + value).includes('\uFFFD')) throw new LocalTest(because('garbledVariable', name))
    // The project has extended the user's value, as meson does with LD_LIBRARY_PATH.
    const own = dropped.includes(name) ? harness.env[name] : undefined
    if (own && value.includes(own)) throw new LocalTest(because('secret', name))
  }
  return Object.fromEntries(sent)
}

export interface TestJob {
  readonly words: readonly string[]
  readonly env: Readonly<Record<string, string>>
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
    script: SCRIPT,
    words,
    cwd: context.cwd,
    outputDirectories: [],
    images: [],
    // A test that is repeated must really run again.
    env: { mesh_run: randomId(context.random, 'run') },
    isUncached: true,
    layers: [layerOf([...(own?.entries ?? []), spec, inheritedBy(context), observer]), ...shared],
  }
}

/** Returns the first two words of the observer's `spec`. Throws LocalOnly. */
function conditionsOf({ pid, stdout, stderr }: Context, { limitMs }: TestJob): string[] {
  if (stdout.isTty || stderr.isTty) throw new LocalTest(because('terminal'))
  const text = readFileSync(`/proc/${pid}/status`, 'latin1')
  const fieldOf = (name: string): string => fieldIn(text, name) ?? ''
  const numberOf = (name: string): string => /^\d+/.exec(fieldOf(name))?.[0] ?? '-1'
  const [input, out, err] = [0, 1, 2].map((fd) => readlinkSync(`/proc/${pid}/fd/${fd}`))
  const numbers = [
    ...[Math.ceil(limitMs), numberOf('Uid'), numberOf('Gid'), Number.parseInt(fieldOf('Umask'), 8)],
    ...[Number(out === err), Number(input !== '/dev/null')],
  ]
  return [numbers.join(' '), fieldOf('Groups')]
}

/** Returns the file that process.c reads. */
function inheritedBy({ pid }: Context): LayerEntry {
  const read = (name: string): string => readFileSync(`/proc/${pid}/${name}`, 'latin1')
  const { session, group } = statOf(pid) ?? {}
  const rank = Number(group === pid) + Number(session === pid)
  const ignored = BigInt(`0x${fieldIn(read('status'), 'SigIgn') ?? 0}`) & ~SIGPIPE_BIT
  const limits = read('limits').match(/\b(?:\d+|unlimited)\b/g) ?? []
  const words = [rank, ignored.toString(16), ...limits.map((one) => one.replace('unlimited', '-1'))]
  return generatedFile(`${JOB_DIRECTORY}/process`, words.join(' '))
}
