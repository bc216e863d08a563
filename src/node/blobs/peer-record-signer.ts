/**
 * Signs this node's peer record. A newer record must supersede an older one even if the clock was reset between
 * restarts, so the last sequence number is stored in `identity/record-seq`.
 */
import { join } from 'node:path'
import * as z from 'zod'
import type { Clock } from '../../base/clock.ts'
import {
  signRecord,
  type UnsignedPeerRecord,
  type PeerRecord,
} from '../../wire/trust/peer-record.ts'
import type { Signer } from '../../wire/core/signature.ts'
import { readPrivate, writePrivate } from '../../io/fs/private-file.ts'

const FILE = 'record-seq'
/** Sequence numbers reserved for each run of the daemon. Few are needed, since addresses rarely change. */
const SEQS_PER_START = 10_000

/** A corrupt file is treated as missing. */
const LastSeq = z.coerce.number().pipe(z.int().min(0)).catch(0)

/** Returns a signer that reuses the last record if its input is unchanged. `directory` is the identity directory. */
export async function openPeerRecordSigner(
  deps: { readonly clock: Clock; readonly signer: Signer },
  options: { readonly directory: string },
): Promise<(facts: UnsignedPeerRecord) => PeerRecord> {
  const last = LastSeq.parse(readPrivate(join(options.directory, FILE))?.toString())
  let seq = Math.max(deps.clock.wallMs(), last + SEQS_PER_START)
  await writePrivate(options.directory, FILE, `${seq}\n`)
  let said = ''
  let record: PeerRecord | undefined
  return (facts) => {
    const saying = JSON.stringify(facts)
    if (record !== undefined && saying === said) return record
    said = saying
    record = signRecord(facts, seq++, deps.signer)
    return record
  }
}
