/** Reports the number of running builds and the time left while a node drains. */
import type { Clock, Timer } from '../../base/clock.ts'

const LOOK_MS = 1_000
/** Interval at which an unchanged notice is repeated. */
const AGAIN_MS = 5_000

export interface DrainProgress {
  readonly builds: number
  readonly leftMs: number
}

/** Reports drain progress until disposed, or until no builds remain. */
export function reportDrainProgress(
  {
    clock,
    running,
    tell,
  }: {
    readonly clock: Clock
    readonly running: () => number
    readonly tell: (text: string, draining: DrainProgress) => void
  },
  { deadlineMs }: { readonly deadlineMs: number },
): Disposable {
  const endsAtMs = clock.nowMs() + deadlineMs
  let timer: Timer | undefined
  let told = 0
  let toldAtMs = 0
  const look = (): void => {
    const nowMs = clock.nowMs()
    const builds = running()
    if (builds === 0) return
    if (builds !== told || nowMs - toldAtMs >= AGAIN_MS) {
      told = builds
      toldAtMs = nowMs
      const leftMs = Math.max(0, endsAtMs - nowMs)
      const what = builds === 1 ? '1 build' : `${builds} builds`
      tell(`waiting for ${what}, ${Math.ceil(leftMs / 1000)} s left`, { builds, leftMs })
    }
    timer = clock.setTimer(LOOK_MS, look)
  }
  look()
  return { [Symbol.dispose]: () => timer?.cancel() }
}
