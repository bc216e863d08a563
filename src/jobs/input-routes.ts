/**
 * Decides how each input of a direct job travels to its worker. A blob takes the first of these routes that is open to it.
 * Pure.
 *
 * 1. None: an earlier job on the stream has brought it.
 * 2. `inline`: in the job's message, unless it is below /usr, where the worker may have an equal file.
 * 3. `askable`: on the job's stream, when the worker asks for it.
 * 4. From the client's node, which gets it when somebody reads it or, if that could take too long, before the job.
 */
import type { Entry } from '../wire/core/tree.ts'
import { isCompile } from '../wire/jobs/compile-action.ts'
import type { ResolvedDerivation } from '../wire/jobs/derivation.ts'
import { pathBelowUsr } from '../wire/jobs/usr-path.ts'

const MIB = 1024 * 1024
/** Maximum sizes of inline blobs, before compression. */
const INLINE_BYTES_MAX = { inputs: MIB, image: MIB / 4 }
/** A worker waits only seconds for a blob that the node must first get from the client. */
const ON_DEMAND_BYTES_MAX = { local: 256 * MIB, remote: MIB }
/** The node asks for one blob at a time, so blobs up to this size go with the first one of their layer. */
const COMPANION_BYTES_MAX = MIB / 4
/** Up to these limits, uploading is faster than first asking for the missing blobs. */
const UNASKED = { bytesMax: MIB / 4, countMax: 32 }

export interface InlineRoute {
  readonly roots: readonly Entry[]
  readonly bytesMax: number
  /** Whether the files of this directory are left out. Its listing still travels. */
  readonly skips?: (directory: string) => boolean
}

export function inlineRoutesOf({
  builder,
  args,
  inputs,
  image = [],
}: ResolvedDerivation): InlineRoute[] {
  // A compile's first layer has the project's files, which no worker has, even if they are below /usr.
  const ownLayers = isCompile({ argv: [builder, ...args], image }) ? 1 : 0
  return [
    {
      roots: [...Object.values(inputs), ...image.slice(0, ownLayers)],
      bytesMax: INLINE_BYTES_MAX.inputs,
    },
    {
      roots: image.slice(ownLayers),
      bytesMax: INLINE_BYTES_MAX.image,
      skips: (directory) => pathBelowUsr(`${directory}/file`) !== undefined,
    },
  ]
}

/** The client's node. A remote one is nearer to the workers than the client, and gets each input only once. */
interface EntryNode {
  readonly isHere: boolean
}

export const canServeInputsOnDemand = ({ isHere }: EntryNode): boolean => isHere

/** The most bytes of a job that may reach the node on demand. A job with more uploads them first. */
export const onDemandBytesMax = ({ isHere }: EntryNode, takesOffers: boolean): number =>
  takesOffers ? ON_DEMAND_BYTES_MAX[isHere ? 'local' : 'remote'] : 0

export const isCompanion = (sizeBytes: number): boolean => sizeBytes <= COMPANION_BYTES_MAX

export const isUploadedUnasked = (count: number, sizeBytes: number): boolean =>
  count <= UNASKED.countMax && sizeBytes <= UNASKED.bytesMax
