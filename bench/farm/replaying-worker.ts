/**
 * Preloaded into a worker's daemon, to simulate its CPUs. The first compile of a source is real, and is recorded in
 * $BENCH_RECORDINGS. Each further one waits for the recorded CPU time, and then gives the recorded result.
 */
import { existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { isMainThread } from 'node:worker_threads'
import type { Build, BuildOutcome, BuildSpec } from '../../src/worker/executor/executor.ts'
import { sha256 } from '../../src/wire/core/digest.ts'

/** The directory of a round's objects. All have names of one length, so a result keeps its layout. */
const ROUND = /round-\d{3}/g

function simulate(spec: BuildSpec, start: () => Build): Build {
  const command = spec.argv.join(' ')
  const [round] = command.match(ROUND) ?? []
  if (round === undefined) return start()
  const recording = join(
    process.env['BENCH_RECORDINGS'] ?? '',
    sha256(command.replaceAll(ROUND, '')),
  )
  const output = join(spec.directory, 'out/out')
  if (!existsSync(recording)) {
    const build = start()
    void build.outcome.then((outcome) =>
      writeFileSync(recording, JSON.stringify([outcome, readFileSync(output, 'latin1')])),
    )
    return build
  }
  const [outcome, result]: [BuildOutcome, string] = JSON.parse(readFileSync(recording, 'utf8'))
  mkdirSync(join(spec.directory, 'out'), { recursive: true })
  writeFileSync(output, result.replaceAll(ROUND, round), 'latin1')
  writeFileSync(join(spec.directory, 'log'), '')
  const wallMs = outcome.usage.cpuMs
  return {
    outcome: delay(wallMs, { ...outcome, usage: { ...outcome.usage, wallMs } }),
    cancel() {},
    setLimits() {},
    setJobs() {},
    freeze() {},
    onLog() {},
  }
}

if (isMainThread) {
  // A worker offers no more CPUs than it sees.
  process.getBuiltinModule('os').availableParallelism = (): number => 1_024
  process.getBuiltinModule('module').syncBuiltinESMExports()
  const { prototype } = (await import('../../src/node/machine/virtual-machines.ts')).VirtualMachines
  const start = Reflect.get(prototype, 'start')
  prototype.start = function (spec): Build {
    return simulate(spec, () => start.call(this, spec))
  }
}
