/** Clients with sessions, and the reports of their slots, for a `World`. */
import assert from 'node:assert/strict'
import { derivedId } from '../../src/base/random.ts'
import { fingerprintOfUserland } from '../../src/scheduler/match/userlands.ts'
import type { ReportedDirectJob } from '../../src/scheduler/state/events.ts'
import type { Attempt } from '../../src/scheduler/state/model.ts'
import { actionDigest, makeAction } from '../../src/wire/jobs/action.ts'
import { jobKey, type Derivation } from '../../src/wire/jobs/derivation.ts'
import { resolveDerivation } from '../../src/wire/jobs/derivation-fields.ts'
import { ACTION_DIGEST_ENV_VAR } from '../../src/wire/jobs/remote-action.ts'
import type { AttemptOutcome } from '../../src/wire/work/work-messages.ts'
import {
  derivation,
  requestId,
  requestWire,
  resultOf,
  unsigned,
  type RequestOptions,
} from './samples.ts'
import type { World, WorldNode } from './world.ts'

export const RETURNED: AttemptOutcome = { kind: 'returned', message: 'idle' }

export const slotWorker = (world: World, name: string, cpus: number): WorldNode =>
  world.node(name, { cpus })

export const bazelAction = (name: string): Derivation => ({
  ...derivation(name),
  env: { [ACTION_DIGEST_ENV_VAR]: '1' },
})

export const sessionId = (build: string): string => derivedId('s', build, 16)

/** Submits a part of the open request `build`. The user name defaults to `build`. */
export function addPart(
  world: World,
  build: string,
  jobs: readonly Derivation[],
  { sessionJobs, ...options }: RequestOptions & { readonly sessionJobs?: number } = {},
): void {
  const wire = requestWire(`${build} ${jobs[0]?.name}`, jobs, {
    partOf: build,
    user: build,
    submittedAtWall: world.eventTime.wallMs,
    ...options,
  })
  world.apply({ type: 'submit', request: { ...wire, session: sessionId(build), sessionJobs } })
  for (const node of world.nodes) if (node.isConnected) node.take()
}

export function giveBack(world: World, build: string, name: string): void {
  world.apply({
    type: 'returned',
    request: requestId(build),
    session: sessionId(build),
    names: [name],
  })
}

/** Returns the root's view of the live slots on the node. */
export const slotsOn = ({ world, attempts }: WorldNode): Attempt[] =>
  attempts
    .flatMap((id) => world.scheduler.state.attempts.get(id) ?? [])
    .filter(({ job }) => job.slot !== undefined)

/** Returns a valid worker report for a direct job. */
export function slotJob(
  slot: Attempt,
  job: Derivation,
  state: 'running' | 'built' | AttemptOutcome,
): ReportedDirectJob {
  const resolved = resolveDerivation(job, () => undefined)
  assert(resolved !== undefined)
  const action = makeAction(resolved, slot, fingerprintOfUserland(slot.system, slot.userland))
  const attempt = derivedId('a', `${slot.id} ${job.name}`)
  const keys = { jobKey: jobKey(resolved), action: actionDigest(action) }
  const base = { slot: slot.id, name: job.name, startedAtWall: slot.startedAtWall, ...keys }
  if (state === 'running') return { ...base, running: { attempt, phase: 'building', phases: {} } }
  const result = { ...resultOf({ attempt: slot, action }, job.name), ...keys, attempt }
  const end = { attempt, usage: result.usage, phases: {}, bytes: { peer: 0, mirror: 0, local: 0 } }
  if (state !== 'built') return { ...base, finished: { ...end, outcome: state } }
  return {
    ...base,
    result,
    finished: { ...end, outcome: { kind: 'built', result: unsigned(result) } },
  }
}

export function report({ world, peerId }: WorldNode, ...jobs: readonly ReportedDirectJob[]): void {
  world.apply({ type: 'slot-report', peerId, jobs })
}
