/** How long a node would be busy fetching the inputs of a waiting job that it does not have. */
import type { Ledger } from '../state/ledger.ts'
import type { Input, Reach } from './reach.ts'
import type { Job } from '../state/model.ts'
import type { BigInputs } from './classes.ts'

/** The assumed speed of a transfer between two nodes; measured speeds in a local network are of that order. */
const BYTES_PER_MS = 100_000
/** Inputs of a job that are looked at, the largest ones. */
const INPUTS_MAX = 16
/** Holders of one input that are considered. */
const HOLDERS_MAX = 64
/** With less to fetch than this, where a job runs makes no difference worth looking for. */
const BYTES_MIN = 8 * 2 ** 20
/** The holders are looked up again after this. */
const FRESH_MS = 5_000

export const NO_INPUTS: BigInputs = { totalBytes: 0, inputs: [], holders: new Set(), atMs: 0 }

/**
 * The largest inputs of the job and the nodes that have them; empty for a job with small inputs. `known` is an earlier
 * answer.
 */
export function bigInputsOf(
  { moment: { nowMs } }: Ledger,
  reach: Reach,
  job: Job,
  known: BigInputs | undefined,
): BigInputs {
  if (known !== undefined && (known.totalBytes === 0 || nowMs - known.atMs < FRESH_MS)) return known
  const taken = reach.inputsOf(job)
  if (bytesOf(taken) < BYTES_MIN) return NO_INPUTS
  const largest = taken.toSorted((a, b) => b.size - a.size).slice(0, INPUTS_MAX)
  const totalBytes = bytesOf(largest)
  if (totalBytes < BYTES_MIN) return NO_INPUTS
  const all = new Set<string>()
  const inputs = largest.map((input) => {
    const holders = new Set([...reach.holdersOf(job, input)].slice(0, HOLDERS_MAX))
    for (const holder of holders) all.add(holder)
    return { bytes: input.size, holders }
  })
  return { totalBytes, inputs, holders: all, atMs: nowMs }
}

const bytesOf = (inputs: readonly Input[]): number =>
  inputs.reduce((sum, { size }) => sum + size, 0)

/** How long the node would fetch the inputs that it does not have. */
export function transferMs({ totalBytes, inputs, holders }: BigInputs, peerId: string): number {
  if (totalBytes === 0) return 0
  if (!holders.has(peerId)) return totalBytes / BYTES_PER_MS
  let bytes = 0
  for (const input of inputs) if (!input.holders.has(peerId)) bytes += input.bytes
  return bytes / BYTES_PER_MS
}
