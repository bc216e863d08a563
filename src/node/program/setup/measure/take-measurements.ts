/**
 * Probes and benchmarks this machine for a few seconds. All files go into one temporary directory on the data
 * directory's disk, which is always removed afterwards.
 */
import { mkdir, mkdtemp } from 'node:fs/promises'
import { join } from 'node:path'
import type { Clock } from '../../../../base/clock.ts'
import { isDiskFull, MeshError, messageOf } from '../../../../base/errors.ts'
import { plural } from '../../../../base/units.ts'
import { openExecutor } from '../../../../worker/executor/open-executor.ts'
import { measureCpuSpeed } from '../../../../worker/host/measure-speed.ts'
import { removeTree } from '../../../../files/threads/remove-job.ts'
import { measureBusyCpus } from './busy-cpus.ts'
import { inspectMachine, nearestDirectory } from './inspect-machine.ts'
import type { SetupMachine, MachineMeasurements } from '../machine.ts'
import { measureDisk } from './measure-disk.ts'
import { measureScaling } from './measure-scaling.ts'
import { measureBuildStartup } from './measure-starts.ts'

export interface MeasuredMachine {
  readonly machine: SetupMachine
  readonly measured: MachineMeasurements
}

export interface MeasureOptions {
  /** The data directory, which need not exist and is not created. */
  readonly directory: string
  readonly home: string
  readonly machineRoot: string
  readonly signal: AbortSignal
  readonly onStep: (step: string) => void
}

/** Runs all measurements. Rejects if `signal` aborts, and throws MESH0104 if the disk is not writable. */
export async function takeMeasurements(
  { clock }: { readonly clock: Clock },
  { directory, home, machineRoot, signal, onStep }: MeasureOptions,
): Promise<MeasuredMachine> {
  signal.throwIfAborted()
  const scratch = await makeScratch(directory)
  try {
    onStep('what the machine is')
    const builds = join(scratch, 'builds')
    await mkdir(builds)
    await using executor = await openExecutor(
      { clock, log: { info() {}, warn() {} } },
      { directory: builds },
    )
    const machine = await inspectMachine(directory, {
      sandbox: executor.sandbox,
      home,
      machineRoot,
    })
    onStep('the load of other processes')
    const busyCpus = await measureBusyCpus({ clock }, { cpus: machine.cpus, signal })
    onStep('one CPU')
    const speed = await measureCpuSpeed()
    const scaling = await measureScaling(machine.cpus, {
      signal,
      onRound: (threads) => onStep(`${plural(threads, 'CPU')} at once`),
    })
    onStep('the disk')
    const files = join(scratch, 'files')
    await mkdir(files)
    const { freeBytes } = machine.disk
    const disk = await measureDisk({ clock }, files, { freeBytes, signal })
    onStep('the start of a build')
    const starts = await measureBuildStartup({ clock, executor }, builds, { signal })
    return { machine, measured: { speed, scaling, busyCpus, disk, starts } }
  } finally {
    await removeTree(scratch)
  }
}

async function makeScratch(directory: string): Promise<string> {
  const place = await nearestDirectory(directory)
  try {
    return await mkdtemp(join(place, '.mesh-calibrate-'))
  } catch (error) {
    if (isDiskFull(error)) throw error
    throw new MeshError('MESH0104', `the disk cannot be measured: ${messageOf(error)}`, {
      where: directory,
      hints: ['a data directory of yours: --data DIR'],
      cause: error,
    })
  }
}
