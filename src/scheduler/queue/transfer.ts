/** Estimates how long a node would spend fetching a job's missing inputs. */
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { JobInputBlob, InputReachability } from './input-reachability.ts'
import type { Job } from '../state/model.ts'
import type { LargestJobInputs } from './classes.ts'

/** Assumed transfer rate between nodes, roughly as measured on a local network. */
const BYTES_PER_MS = 100_000
/** Maximum number of inputs considered per job, largest first. */
const INPUTS_MAX = 16
const HOLDERS_MAX = 64
/** Input locality is ignored for jobs whose inputs total less than this. */
const BYTES_MIN = 8 * 2 ** 20
/** How long the holders of an input are cached. */
const FRESH_MS = 5_000

export const NO_INPUTS: LargestJobInputs = {
  totalBytes: 0,
  inputs: [],
  holders: new Set(),
  atMs: 0,
}

/** Returns the job's largest inputs and their holders; empty if its inputs are small. `known` is a cached result. */
export function largestJobInputsOf(
  { eventTime: { nowMs } }: SchedulerContext,
  reach: InputReachability,
  job: Job,
  known: LargestJobInputs | undefined,
): LargestJobInputs {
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

const bytesOf = (inputs: readonly JobInputBlob[]): number =>
  inputs.reduce((sum, { size }) => sum + size, 0)

/** Estimates the time for the node to fetch the inputs that it lacks. */
export function estimateTransferMs(
  { totalBytes, inputs, holders }: LargestJobInputs,
  peerId: string,
): number {
  if (totalBytes === 0) return 0
  if (!holders.has(peerId)) return totalBytes / BYTES_PER_MS
  let bytes = 0
  for (const input of inputs) if (!input.holders.has(peerId)) bytes += input.bytes
  return bytes / BYTES_PER_MS
}
