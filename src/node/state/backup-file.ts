/**
 * Backup file format, version 1: a magic line, then one gzip stream of records, which its checksum covers. A record is
 * kind (1 byte), name length (2), value length (4), name and value. The header comes first, then files, members and
 * journal records.
 */
import { createGunzip, createGzip } from 'node:zlib'
import * as z from 'zod'
import { MeshError, messageOf } from '../../base/errors.ts'
import { throughCodec } from '../../formats/through-codec.ts'
import type { Snapshot } from './durable-state.ts'

const FIRST_LINE = Buffer.from('mesh backup 1\n')
const KIND = { head: 1, file: 2, member: 3, fact: 4 } as const
const RECORD_HEAD_BYTES = 7
const RECORD_BYTES_MAX = 256 * 1024 ** 2

export const BackupHeader = z.object({
  root: z.string(),
  program: z.string(),
  at: z.iso.datetime(),
})
export type BackupHeader = z.infer<typeof BackupHeader>

interface BackupRecord {
  readonly kind: number
  readonly name: string
  readonly value: Uint8Array
}

export async function* encodeBackup(
  head: BackupHeader,
  { files, members, facts }: Snapshot,
): AsyncGenerator<Uint8Array> {
  async function* records(): AsyncGenerator<Uint8Array> {
    yield recordOf(KIND.head, '', Buffer.from(JSON.stringify(head)))
    for (const [name, value] of files) yield recordOf(KIND.file, name, value)
    for (const [name, value] of members) yield recordOf(KIND.member, name, value)
    for await (const value of facts) yield recordOf(KIND.fact, '', value)
  }
  yield FIRST_LINE
  yield* throughCodec(records(), createGzip())
}

function recordOf(kind: number, name: string, value: Uint8Array): Uint8Array {
  const head = Buffer.of(kind, 0, 0, 0, 0, 0, 0)
  head.writeUInt16BE(Buffer.byteLength(name), 1)
  head.writeUInt32BE(value.byteLength, 3)
  return Buffer.concat([head, Buffer.from(name), value])
}

/** Parses a backup. Throws MESH0210 and MESH0106, as may iterating its journal: the checksum is verified at the end. */
export async function readBackup(
  source: AsyncIterable<Uint8Array>,
): Promise<{ head: BackupHeader; snapshot: Snapshot }> {
  const records = recordsIn(throughCodec(afterFirstLine(source), createGunzip()))
  const [files, members] = [new Map<string, Uint8Array>(), new Map<string, Uint8Array>()]
  const first = await records.next()
  if (first.value?.kind !== KIND.head) throw damaged('it has no head')
  let next = await records.next()
  for (; !next.done && next.value.kind !== KIND.fact; next = await records.next())
    (next.value.kind === KIND.file ? files : members).set(next.value.name, next.value.value)
  async function* facts(): AsyncGenerator<Uint8Array> {
    for (; !next.done; next = await records.next()) yield next.value.value
  }
  if (!files.has('key') || !files.has('authority')) throw damaged("it lacks the root's keys")
  return { head: headOf(first.value.value), snapshot: { files, members, facts: facts() } }
}

function headOf(bytes: Uint8Array): BackupHeader {
  try {
    return BackupHeader.parse(JSON.parse(Buffer.from(bytes).toString()))
  } catch {
    throw damaged('its head cannot be read')
  }
}

async function* afterFirstLine(source: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array> {
  let start: Buffer | undefined = Buffer.alloc(0)
  for await (const bytes of source) {
    if (start === undefined) {
      yield bytes
      continue
    }
    start = Buffer.concat([start, bytes])
    if (start.byteLength < FIRST_LINE.byteLength) continue
    if (!start.subarray(0, FIRST_LINE.byteLength).equals(FIRST_LINE)) break
    yield start.subarray(FIRST_LINE.byteLength)
    start = undefined
  }
  if (start === undefined) return
  if (/^mesh backup (?!1\n)\d/.test(start.toString('latin1', 0, 20)))
    throw new MeshError('MESH0106', 'a newer version of mesh has made this backup', {
      hints: ['restore it with that version'],
    })
  throw new MeshError('MESH0210', 'this is no backup of mesh', {
    hints: ['make one at the root: mesh backup FILE'],
  })
}

async function* recordsIn(
  source: AsyncIterable<Uint8Array>,
): AsyncGenerator<BackupRecord, undefined> {
  let pieces: Uint8Array[] = []
  let lastKind = 0
  let [heldBytes, neededBytes] = [0, RECORD_HEAD_BYTES]
  try {
    for await (const piece of source) {
      pieces.push(piece)
      heldBytes += piece.byteLength
      if (heldBytes < neededBytes) continue
      let rest = Buffer.concat(pieces)
      for (;;) {
        const hasHead = rest.byteLength >= RECORD_HEAD_BYTES
        const valueAt = RECORD_HEAD_BYTES + (hasHead ? rest.readUInt16BE(1) : 0)
        neededBytes = valueAt + (hasHead ? rest.readUInt32BE(3) : 0)
        if (neededBytes > RECORD_BYTES_MAX) throw damaged(`a record has ${neededBytes} bytes`)
        if (rest.byteLength < neededBytes) break
        const name = rest.toString('utf8', RECORD_HEAD_BYTES, valueAt)
        const kind = rest.readUInt8(0)
        if (kind < lastKind || kind > KIND.fact || (lastKind === KIND.head && kind === KIND.head))
          throw damaged(`a record of kind ${kind} follows one of kind ${lastKind}`)
        lastKind = kind
        yield { kind, name, value: rest.subarray(valueAt, neededBytes) }
        rest = rest.subarray(neededBytes)
      }
      pieces = [rest]
      heldBytes = rest.byteLength
    }
  } catch (error) {
    throw error instanceof MeshError ? error : damaged(messageOf(error))
  }
  if (heldBytes > 0) throw damaged('its last record is incomplete')
}

const damaged = (why: string): MeshError =>
  new MeshError('MESH0210', `the backup is damaged: ${why}`, { hints: ['restore another one'] })
