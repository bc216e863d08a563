/** Reports of a build whose compiles other workers have run. */
import type { LendingReport } from '../../src/wire/jobs/lending.ts'
import type { BuildLoad } from '../../src/wire/work/build-load.ts'
import type { Told } from './world.ts'

interface Named {
  readonly peerId: string
  readonly name: string
}

/** Each lender runs two compiles now, and has returned ten with a minute of CPU time. */
export const lentBy = (...lenders: readonly Named[]): LendingReport => ({
  wantedCpus: 0,
  movedCpuMs: 60_000 * lenders.length,
  lenders: lenders.map(({ peerId, name }) => ({
    peerId,
    name,
    running: 2,
    movedCount: 10,
    cpuMs: 60_000,
    fromMs: 1_000,
    untilMs: 31_000,
  })),
  stayed: {},
})

export const loadWith = (lending: LendingReport): BuildLoad => ({
  cpus: 1,
  cpuMs: 0,
  memoryBytes: 0,
  running: 1,
  paused: 0,
  lending,
})

export const toldWith = (lending: LendingReport): Told => ({
  usage: { wallMs: 40_000, cpuMs: 40_000, maxRssBytes: 0 },
  phases: { build: 40_000 },
  measured: { memoryBytes: 0, memoryFrom: 'cgroup', diskBytes: 0, lending },
})
