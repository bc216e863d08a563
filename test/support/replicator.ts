/** A replicator for tests of its goals. */
import { tasksOn } from './tasks.ts'
import type { Clock } from '../../src/base/clock.ts'
import {
  failedCopiesOf,
  NO_STORE,
  type CopyBlobsFunction,
} from '../../src/node/blobs/copy-routes.ts'
import { Replicator } from '../../src/node/blobs/replicator.ts'
import { log } from '../store/support.ts'

/** Without `toStore` the node has no store node to upload to. */
export const replicatorOn = (
  clock: Clock,
  toStore: CopyBlobsFunction = async (entries) => failedCopiesOf(entries, NO_STORE),
): Replicator => new Replicator({ clock, log, tasks: tasksOn(clock), toStore }, 'self')
