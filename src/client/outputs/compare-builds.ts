/** Picks two builds of one job whose outputs differ, and compares those outputs through the daemon. */
import type { JobDiff } from '../../wire/jobs/comparisons.ts'
import { Hasher } from '../../wire/core/digest.ts'
import type { Entry } from '../../wire/core/tree.ts'
import type { Client } from '../api/client.ts'
import { readTree } from '../api/read-tree.ts'
import { digestMismatchError } from '../api/digest-mismatch.ts'
import {
  compareOutputs,
  type Comparison,
  type ComparedOutputs,
  type OutputContentReader,
} from './compare-outputs.ts'

type Vote = JobDiff['votes'][number] & { readonly outputs: ComparedOutputs }
export interface BuildPair {
  readonly first: Vote
  readonly second: Vote
}

/** Returns the first build and the first build whose outputs differ from it. Undefined if any build failed. */
export function differingPair({ votes }: JobDiff): BuildPair | undefined {
  const [first, ...others] = votes
  if (first === undefined || !isBuilt(first)) return undefined
  if (others.some((vote) => !isBuilt(vote))) return undefined
  const second = others
    .filter(isBuilt)
    .find((vote) => JSON.stringify(sorted(vote.outputs)) !== JSON.stringify(sorted(first.outputs)))
  return second === undefined ? undefined : { first, second }
}

const isBuilt = (vote: JobDiff['votes'][number]): vote is Vote => vote.outputs !== null
const sorted = (outputs: ComparedOutputs): [string, Entry][] =>
  Object.entries(outputs).toSorted(([a], [b]) => (a < b ? -1 : 1))

/** Compares the outputs of two builds, reading blobs through the daemon. */
export function compareBuildPair(
  client: Client,
  { first, second }: BuildPair,
): Promise<Comparison> {
  const roots = new Set<Entry>([...Object.values(first.outputs), ...Object.values(second.outputs)])
  const reader: OutputContentReader = {
    // The mesh can locate only an output's top-level directory, so have the daemon prefetch everything below it.
    tree: (entry) => readTree(client.blob, { ...entry, isTree: roots.has(entry) }),
    async bytes(entry) {
      const pieces: Uint8Array[] = []
      const hasher = new Hasher()
      for await (const piece of client.blob(entry)) {
        hasher.update(piece)
        pieces.push(piece)
      }
      if (hasher.digest() !== entry.digest) throw digestMismatchError(entry.digest)
      return Buffer.concat(pieces)
    },
  }
  return compareOutputs(reader, first.outputs, second.outputs)
}
