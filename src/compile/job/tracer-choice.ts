/** Chooses for one build between the workers' tracer, whose bytes are in no key, and this machine's (docs/compile-path.md). */
import { NO_TRACER_EXIT, TRACER_VARIABLE } from '../../wire/jobs/compile-action.ts'
import { layerOf, type CompileJob } from './derivation.ts'

const PATH_IN_IMAGE = '/.mesh-trace.so'
const NO_TRACER = new RegExp(`^exit ${NO_TRACER_EXIT}\\b`)

export class TracerChoice {
  #sendsOwn = false

  /** Runs a job. Once a worker has lacked the tracer, as one of another version does, jobs bring their own. */
  async run<R extends { readonly failure?: { readonly message: string } | undefined }>(
    job: CompileJob,
    run: (job: CompileJob) => Promise<R>,
  ): Promise<R> {
    if (!this.#sendsOwn) {
      const ended = await run(job)
      if (!NO_TRACER.test(ended.failure?.message ?? '')) return ended
      this.#sendsOwn = true
    }
    return await run(withOwnTracer(job))
  }
}

/** The tracer becomes a file of the image. So the job gets another key, and shares its result only with equal tracers. */
function withOwnTracer(job: CompileJob): CompileJob {
  const { env, layers, ownTracer } = job
  if (ownTracer === undefined) return job
  const entries = [...(layers.at(-1)?.entries ?? []), { ...ownTracer, path: PATH_IN_IMAGE }]
  return {
    ...job,
    env: { ...env, [TRACER_VARIABLE]: PATH_IN_IMAGE },
    layers: [...layers.slice(0, -1), layerOf(entries)],
  }
}
