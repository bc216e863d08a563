/** A jobserver with which make starts at once on the local CPUs, and gets more jobs when the mesh can take them. */
import { mkdtempDisposableSync } from 'node:fs'
import { join } from 'node:path'
import type { Timer } from '../../base/clock.ts'
import type { Context } from '../../client/invocation/context.ts'
import { TokenFifo } from '../../jobserver/token-fifo.ts'
import type { CommandOptions } from './command-process.ts'
import { DESCRIPTORS, makeFifo, probeMake } from './make-support.ts'

const POLL_MS = 25

interface GrowingJobserver extends Disposable, Pick<CommandOptions, 'open'> {
  /** The option for MAKEFLAGS. */
  readonly option: string
}

/** Starts with `jobs`, and grows once, when `finalJobs` has a value. Returns undefined if make cannot use a jobserver. */
export async function openGrowingJobserver(
  context: Context,
  make: string,
  { jobs, finalJobs }: { readonly jobs: number; readonly finalJobs: () => number | undefined },
): Promise<GrowingJobserver | undefined> {
  using stack = new DisposableStack()
  try {
    // MAKEFLAGS cannot quote a path, so TMPDIR is not used.
    const path = join(stack.use(mkdtempDisposableSync('/tmp/mesh-make-')).path, 'jobs')
    const [style] = await Promise.all([probeMake(context, make), makeFifo(path)])
    if (style === 'none') return undefined
    const fifo = stack.adopt(new TokenFifo(path), (one) => one.close())
    fifo.put(jobs - 1)
    let timer: Timer | undefined
    const poll = (): void => {
      const count = finalJobs()
      if (count === undefined) timer = context.clock.setTimer(POLL_MS, poll)
      else fifo.put(count - jobs)
    }
    poll()
    stack.defer(() => timer?.cancel())
    const kept = stack.move()
    return {
      option: `--jobserver-auth=${style === 'fifo' ? `fifo:${path}` : DESCRIPTORS.join()}`,
      open: style === 'fifo' ? undefined : { path, at: DESCRIPTORS },
      [Symbol.dispose]: () => kept.dispose(),
    }
  } catch {
    // /tmp or mkfifo is missing, so make gets a fixed count.
    return undefined
  }
}
