/**
 * How much unfinished work an owner accepts, in all and from one member, so that no member keeps the others out. The
 * weight of a request is the memory that it takes of the owner, in derivations of the usual size.
 */
import type { BuildReport } from '../../wire/jobs/build-report.ts'
import type { Derivation, Graph } from '../../wire/jobs/derivation.ts'
import { inputsOf } from '../../wire/jobs/derivation-inputs.ts'
import type { Request } from './model.ts'

type Kept = Pick<Request, 'state' | 'weight'> & { readonly wire: { readonly user: string } }

/** Requests that are not finished. */
export const UNFINISHED_REQUESTS_MAX = 10_000
/** The derivations of them all: about 1 GiB of memory. */
export const UNFINISHED_WEIGHT_MAX = 250_000
/** The part of both limits that one member may use. */
const MEMBER_SHARE = 1 / 2
/** The usual text of a derivation; each further part of that size counts as another derivation. */
const USUAL_BYTES = 4 * 1024
/** The size of a derivation without any text. */
const LEAST_BYTES = 300
/** A digest with its name and size. */
const INPUT_BYTES = 200

export function weightOf({ derivations }: Pick<Graph, 'derivations'>): number {
  return derivations.reduce((sum, derivation) => sum + weightOfOne(derivation), 0)
}

export function weightOfReport(report: BuildReport): number {
  return Math.floor(JSON.stringify(report).length / USUAL_BYTES)
}

/** The approximate size in a journal. */
export function bytesOf({ derivations }: Graph): number {
  return derivations.reduce((sum, derivation) => sum + LEAST_BYTES + bytesOfOne(derivation), 0)
}

const weightOfOne = (derivation: Derivation): number =>
  1 + Math.floor(bytesOfOne(derivation) / USUAL_BYTES)

function bytesOfOne(derivation: Derivation): number {
  const { fetch, variants, tools } = derivation
  let bytes = inputsOf(derivation).length * INPUT_BYTES
  for (const { args, env } of [derivation, ...variants])
    for (const text of [...args, ...Object.keys(env), ...Object.values(env)]) bytes += text.length
  for (const text of [...tools, ...(fetch?.urls ?? [])]) bytes += text.length
  return bytes
}

/** Requests of a member's users count for the member: `ann/local` for `ann`. */
export const memberOf = (user: string): string => user.split('/', 1)[0] ?? user

/**
 * Why one more request of `user` does not fit, and which user or member is over the limit; undefined if it fits.
 * O(requests).
 */
export function whyFull(
  requests: Iterable<Kept>,
  { user, graph }: { readonly user: string; readonly graph: Graph },
): string | undefined {
  const member = memberOf(user)
  const all = { count: 1, weight: weightOf(graph) }
  const own = { ...all }
  for (const { state, weight, wire } of requests) {
    if (state !== 'active') continue
    for (const sum of memberOf(wire.user) === member ? [all, own] : [all]) {
      sum.count += 1
      sum.weight += weight
    }
  }
  const ownCountMax = UNFINISHED_REQUESTS_MAX * MEMBER_SHARE
  const ownWeightMax = UNFINISHED_WEIGHT_MAX * MEMBER_SHARE
  if (own.count > ownCountMax)
    return `${member} has ${ownCountMax} unfinished requests, the most for one member`
  if (own.weight > ownWeightMax)
    return `with this request ${member} would have ${own.weight} unfinished jobs, and one member may have ${ownWeightMax}`
  if (all.count > UNFINISHED_REQUESTS_MAX)
    return `all members together have ${UNFINISHED_REQUESTS_MAX} unfinished requests, the most that are kept`
  if (all.weight > UNFINISHED_WEIGHT_MAX)
    return `with this request there would be ${all.weight} unfinished jobs of all members, and ${UNFINISHED_WEIGHT_MAX} are kept`
  return undefined
}
