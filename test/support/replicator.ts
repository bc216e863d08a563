/** A replicator for tests of its goals. */
import type { Clock } from '../../src/base/clock.ts'
import { allMissing, NO_STORE, type Route } from '../../src/node/blobs/copy-routes.ts'
import { Replicator } from '../../src/node/blobs/replicator.ts'
import { log } from '../store/support.ts'

/** Without `toStore` the node has no store node to upload to. */
export const replicatorOn = (
  clock: Clock,
  toStore: Route = async (entries) => allMissing(entries, NO_STORE),
): Replicator => new Replicator({ clock, log, toStore }, 'self')
