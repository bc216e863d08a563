/** Prepares a data directory for builds: kills leftover processes, and probes the sandbox and cgroups. */
import type { Clock } from '../../base/clock.ts'
import { systemRandom } from '../../base/random.ts'
import type { Controls, SandboxForbid } from './executor-protocol.ts'
import { openGroups } from '../cgroups/executor-groups.ts'
import type { BuildGroup } from '../cgroups/build-group.ts'
import { CONTROLS, type Control } from '../cgroups/group-places.ts'
import { BuildJobs } from '../jobserver/build-jobs.ts'
import { trialRunner } from '../jobserver/run-trial.ts'
import { endAllOrphans } from './orphans.ts'
import { PipePool } from './pipe-pool.ts'
import type { BuildDeps } from '../running/running-build.ts'
import { readHostLayout } from '../sandbox/sandbox-layout.ts'
import { probeSandbox, removeStale, sandboxDirectory } from '../sandbox/sandbox.ts'
import { Spares } from './spares.ts'
import type { Spawner } from '../spawner/spawner.ts'

export interface BuildGround extends AsyncDisposable {
  readonly deps: BuildDeps
  readonly controls: Controls
}

interface GroundOptions {
  /** The data directory, in which one executor works at a time. */
  readonly directory: string
  readonly forbid: SandboxForbid
  /** Returns the running spawner. Absent if this process starts builds itself. */
  readonly spawner?: (() => Spawner) | undefined
  readonly onError: (error: unknown) => void
}

export async function openGround(clock: Clock, options: GroundOptions): Promise<BuildGround> {
  const { directory: data, forbid, spawner, onError } = options
  // Kill the builds left behind by a killed executor or daemon.
  await endAllOrphans(clock, data)
  const groups = openGroups(data)
  await groups.endLeft(clock)
  await removeStale(data)
  const directory = sandboxDirectory(data)
  const layout = readHostLayout(directory)
  const pipes = await PipePool.open(directory, layout, spawner)
  const parts = { clock, spawner, layout, pipes }
  const sandbox = await probeSandbox(parts, { directory, forbid })
  const spareGroups = new Spares<BuildGroup>({ clock, onError }, (group) => group.remove(clock))
  const walls = { ...parts, sandbox }
  const jobs = new BuildJobs({
    clock,
    random: systemRandom(),
    pipes,
    owner: layout,
    runTrial: trialRunner(walls, directory),
    directory: pipes.directory,
    onError,
  })
  const of: Partial<Record<Control, 1 | 2>> = {}
  for (const control of CONTROLS) {
    const place = groups.places.of[control]
    if (place !== undefined) of[control] = place.version
  }
  const isLimited = of.memory !== undefined && of.processes !== undefined
  const isSomebodyElse = layout.uid !== process.geteuid?.()
  const isSecure = sandbox.isFiltered === true && isSomebodyElse && isLimited
  return {
    deps: { ...walls, groups, spareGroups, jobs, dataDirectory: data },
    controls: { of, reasons: groups.places.reasons, isSecure },
    async [Symbol.asyncDispose]() {
      await jobs[Symbol.asyncDispose]()
      await pipes[Symbol.asyncDispose]()
      await spareGroups[Symbol.asyncDispose]()
      groups.close()
    },
  }
}
