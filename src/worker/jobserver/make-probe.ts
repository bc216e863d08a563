/** Detects which make a build would find, by running it with the build's sandbox, root and PATH, once per environment. */
import { BoundedMap } from '../../base/bounded-map.ts'
import type { BuildSpec } from '../executor/executor-protocol.ts'
import { BUILD_PATH } from '../../wire/jobs/action.ts'
import { jobserverStyleForMake, type JobserverStyle } from '../../jobserver/make-style.ts'

const KNOWN_MAX = 256
const PROBE_MS = 10_000
const PROBE_LOG_BYTES = 64 * 1024

export type ProbeRunResult =
  | { readonly kind: 'exited'; readonly code: number; readonly stdout: string }
  | { readonly kind: 'absent' }
  | { readonly kind: 'failed' }

export type ProbeRunner = (
  spec: Omit<BuildSpec, 'attempt' | 'directory'>,
) => Promise<ProbeRunResult>

export class MakeVersionProbe {
  readonly #known = new BoundedMap<string, Promise<JobserverStyle>>(KNOWN_MAX)

  styleFor(spec: BuildSpec, run: ProbeRunner): Promise<JobserverStyle> {
    if (spec.mayRunMake === false) return Promise.resolve('none')
    const trial = trialOf(spec)
    const key = JSON.stringify(trial)
    let known = this.#known.get(key)
    if (known === undefined) {
      known = this.#probe(run(trial), key)
      this.#known.set(key, known)
    }
    return known
  }

  async #probe(trial: Promise<ProbeRunResult>, key: string): Promise<JobserverStyle> {
    const end = await trial.catch((error: unknown) => {
      this.#known.delete(key)
      throw error
    })
    if (end.kind === 'absent') return jobserverStyleForMake(undefined)
    if (end.kind === 'exited') return jobserverStyleForMake(end.code === 0 ? end.stdout : '')
    // The probe failed. This build gets no jobserver flags for make, and the next build probes again.
    this.#known.delete(key)
    return 'none'
  }
}

/** Returns the spec that runs `make --version`. It is also the cache key, so it has only what decides which make runs. */
function trialOf(spec: BuildSpec): Omit<BuildSpec, 'attempt' | 'directory'> {
  const path = spec.env['PATH'] ?? BUILD_PATH
  const searched = path.split(':').filter((directory) => directory.startsWith('/build/'))
  return {
    isolation: spec.isolation,
    ...(spec.image === undefined ? {} : { image: spec.image }),
    argv: ['make', '--version'],
    env: { PATH: path, LC_ALL: 'C' },
    cwd: '/build/work',
    // Only inputs on the PATH can provide make.
    inputs: spec.inputs.filter(
      ({ path: input }) =>
        !input.startsWith('/build/work/') &&
        searched.some((directory) => `${directory}/`.startsWith(`${input}/`)),
    ),
    network: false,
    limits: { timeoutMs: PROBE_MS, maxSilentMs: PROBE_MS, maxLogBytes: PROBE_LOG_BYTES },
  }
}
