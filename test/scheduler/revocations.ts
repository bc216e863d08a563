/** Helpers for revoking nodes in a `World`. */
import assert from 'node:assert/strict'
import type { Step } from '../../src/scheduler/state/model.ts'
import { requestsTaintedBy } from '../../src/scheduler/explain/revocation-view.ts'
import type { Entry } from '../../src/wire/core/tree.ts'
import type { World, WorldNode } from './world.ts'

export interface RevokeOptions {
  /** Wall time from which results are revoked; 0 revokes all results. */
  readonly sinceWall?: number
  readonly rebuild?: boolean
}

export function revoke(
  world: World,
  { peerId, name }: Pick<WorldNode, 'peerId' | 'name'>,
  { sinceWall = 0, rebuild = false }: RevokeOptions = {},
): void {
  world.apply({ type: 'revoked', node: { peerId, name }, by: 'ann', sinceWall, rebuild })
  for (const node of world.nodes) if (node.peerId === peerId && node.isConnected) node.down()
}

/** Lists affected requests as `REQUEST: jobs built by the node / their dependents`. A `!` means not rebuilt. */
export function listed(world: World, { peerId }: WorldNode, sinceWall = 0): string[] {
  return requestsTaintedBy(world.scheduler.state, peerId, sinceWall).distrusted.map(
    ({ name, jobs, isRebuilt }) => {
      const names = (isDirect: boolean): string =>
        jobs.flatMap((job) => (job.isDirect === isDirect ? [job.name] : [])).join(' ')
      return `${name}${isRebuilt ? '' : '!'}: ${names(true)} / ${names(false)}`
    },
  )
}

/** Returns the name of the node that built the step's outputs. */
export const makerOf = (world: World, { builtBy }: Step): string | undefined =>
  world.nodes.find(({ peerId }) => peerId === builtBy[0]?.by)?.name

/** Builds the named derivations in order on `node`, and no other jobs. */
export function make(world: World, node: WorldNode, ...names: readonly string[]): void {
  leaveOnly(world, node)
  for (const name of names) {
    if (name === names.at(-1)) node.state = 'draining'
    node.build(node.grantOf(name).attempt.id)
  }
  handBack(node)
}

/** Builds only derivation `a` of the request on `node`, with `made` as its output. */
export function makeOf(world: World, node: WorldNode, request: string, made: string | Entry): void {
  leaveOnly(world, node)
  const { job } = world.step(request, 'a')
  const grant = [...node.running.values()].find(({ attempt }) => attempt.job === job)
  assert(grant !== undefined, `${node.name} runs a of ${request}`)
  node.state = 'draining'
  node.build(grant.attempt.id, made)
  handBack(node)
}

function leaveOnly(world: World, node: WorldNode): void {
  for (const other of world.nodes) {
    other.state = other === node ? 'ready' : 'draining'
    other.tell()
    if (other !== node) handBack(other)
  }
  node.take()
}

function handBack(node: WorldNode): void {
  for (const id of node.attempts) node.finish({ kind: 'cancelled', isHandedBack: true }, id)
}

/** Marks all nodes as ready and builds all remaining jobs. */
export function finish(world: World): void {
  for (const node of world.nodes) {
    node.state = 'ready'
    node.tell()
  }
  world.buildAll()
}
