/** A replicator for tests of its goals. */
import type { Clock } from '../../src/base/clock.ts'
import { failedCopiesOf, NO_STORE, type CopyRoute } from '../../src/node/blobs/copy-routes.ts'
import { Replicator } from '../../src/node/blobs/replicator.ts'
import { log } from '../store/support.ts'

/** Without `toStore` the node has no store node to upload to. */
export const replicatorOn = (
  clock: Clock,
  toStore: CopyRoute = async (entries) => failedCopiesOf(entries, NO_STORE),
): Replicator => new Replicator({ clock, log, toStore }, 'self')
