/** A build that the executor refused to start. Its outcome is an infrastructure failure. */
import type { BuildLimits, BuildOutcome } from './executor-protocol.ts'
import type { Build } from './executor.ts'

export class RefusedBuild implements Build {
  readonly outcome: Promise<BuildOutcome>

  constructor(message: string) {
    this.outcome = Promise.resolve({
      end: { kind: 'infrastructure', message },
      usage: { wallMs: 0, cpuMs: 0, maxRssBytes: 0 },
      logBytes: 0,
    })
  }
  cancel(): void {}
  setLimits(_limits: BuildLimits): void {}
  setJobs(): void {}
  freeze(): void {}
  onLog(): void {}
}
