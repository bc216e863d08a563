/** The action cache of version 0.1: row `a` + action has a countersigned result, and `j` + job key lists its actions. */
import { MeshError } from '../../base/errors.ts'
import type { Digest } from '../../wire/core/digest.ts'
import { decodeUnverifiedResult, decodeSignedResult } from '../../wire/jobs/result.ts'
import { CLOCK_SKEW_MS_MAX } from '../../wire/trust/handshake.ts'
import type { LegacyDatabaseFormat } from '../caches/migration.ts'
import { unpackDigests, digestToRowKey } from '../caches/row-database.ts'

export const LEGACY_ACTION_CACHE_FORMAT: LegacyDatabaseFormat = {
  prefix: 'a',
  rowsFor({ keys = [], groups = [] }, rows) {
    const actionsOf = (job: Digest): Digest[] => unpackDigests(rows.get(`j${digestToRowKey(job)}`))
    return [...keys, ...groups.flatMap(actionsOf)].map((action) => `a${digestToRowKey(action)}`)
  },
  valueIn(bytes) {
    const signed = decodeSignedResult(bytes)
    if (signed.owner === undefined)
      throw new MeshError('MESH0210', 'the result has no countersignature')
    const { action, jobKey, endedAtWallMs } = decodeUnverifiedResult(signed)
    // Backdate the entry: the builder's clock may be ahead, and later results of another root must win.
    const writtenAtWallMs = Math.max(0, endedAtWallMs - CLOCK_SKEW_MS_MAX)
    return { key: action, group: jobKey, inline: new Uint8Array(bytes), writtenAtWallMs }
  },
}
