/** The durable state in a data directory: Level for the journal and the members, and files for the rest. */
import assert from 'node:assert/strict'
import { existsSync } from 'node:fs'
import { rename, rm } from 'node:fs/promises'
import { join } from 'node:path'
import type { Logger } from 'pino'
import { openPrivateDirectory, readPrivate, writePrivate } from '../../io/fs/private-file.ts'
import { syncDirectory } from '../../io/fs/replace-file.ts'
import { decodeObject } from '../../wire/codec/cbor.ts'
import { JournalRecord } from '../../wire/work/journal-records.ts'
import { openJournal, type LevelJournal } from '../coordinator/journal/journal.ts'
import { identityDirectory } from '../process/identity.ts'
import {
  DOCUMENTS,
  fileBackedDocuments,
  KNOWN_NODES_FILE,
  type Documents,
} from '../state/documents.ts'
import {
  SET_ROWS_PREFIX,
  splitSetRows,
  type DurableState,
  type Snapshot,
  type Table,
} from '../state/durable-state.ts'
import { LevelSetRows, SETS_DIRECTORY } from '../state/level-set-rows.ts'
import { MEMBERS_DIRECTORY, openLevelMembers } from '../state/level-members.ts'

const JOURNAL_DIRECTORY = 'journal'
/** The files in `identity/` that make up a root's identity. The key is last, since it marks a directory as in use. */
const IDENTITY_FILES = ['authority', 'tls.pem', 'record-seq', 'addresses', 'key'] as const
const APPENDED_AT_ONCE = 1_000

export function localState(data: string, log?: Logger): DurableState {
  let members: Table | undefined
  let journal: LevelJournal | undefined
  const documents = fileBackedDocuments(data)
  const sets = new LevelSetRows(data)
  return {
    documents,
    sets,
    openMembers: async () => (members = await openLevelMembers(data)),
    openJournal: async () =>
      (journal = await openJournal({ directory: join(data, JOURNAL_DIRECTORY) }, log && { log })),
    async snapshot() {
      assert(members !== undefined && journal !== undefined)
      // Snapshot the journal first: a record may depend on a member or a secret, but not the reverse.
      const facts = await journal.snapshot()
      const files = identityFilesIn(data)
      for (const name of DOCUMENTS) {
        const bytes = documents(name).read()
        if (bytes !== undefined) files.set(name, bytes)
      }
      for (const [key, value] of await sets.range('')) files.set(SET_ROWS_PREFIX + key, value)
      return { files, members: new Map(members.rows), facts }
    },
  }
}

export function identityFilesIn(data: string): Map<string, Uint8Array> {
  return new Map(
    IDENTITY_FILES.flatMap((name) => {
      const bytes = readPrivate(join(identityDirectory(data), name))
      return bytes === undefined ? [] : [[name, bytes]]
    }),
  )
}

export const hasLocalState = (data: string): boolean => existsSync(join(data, MEMBERS_DIRECTORY))

/** Calls `use` with a snapshot of a stopped root's state. */
export async function withLocalSnapshot(
  data: string,
  use: (snapshot: Snapshot) => Promise<void>,
): Promise<void> {
  const state = localState(data)
  await using stack = new AsyncDisposableStack()
  stack.use(await state.openMembers())
  const journal = stack.use(await state.openJournal())
  stack.use(state.sets)
  // Replay the journal only to detect and repair damage.
  await Array.fromAsync(journal.replay(), () => undefined)
  await use(await state.snapshot())
}

/** Moves the state, but not the root's keys, from one data directory to another. */
export async function moveLocalState(from: string, to: string): Promise<void> {
  await openPrivateDirectory(identityDirectory(to))
  const secret = DOCUMENTS.filter((name) => name !== 'known-nodes').map((name) =>
    join('identity', name),
  )
  for (const path of [
    ...secret,
    KNOWN_NODES_FILE,
    JOURNAL_DIRECTORY,
    SETS_DIRECTORY,
    MEMBERS_DIRECTORY,
  ]) {
    if (!existsSync(join(from, path))) continue
    await rm(join(to, path), { recursive: true, force: true })
    await rename(join(from, path), join(to, path))
  }
  for (const directory of [from, to])
    for (const path of [directory, identityDirectory(directory)]) syncDirectory(path)
}

/** Restores a snapshot into a data directory that the caller has locked. An incomplete snapshot changes nothing. */
export async function writeLocalState(
  data: string,
  { files, members, facts }: Snapshot,
  amend?: (documents: Documents) => Promise<void>,
): Promise<void> {
  const draft = join(data, 'state.new')
  await rm(draft, { recursive: true, force: true })
  await openPrivateDirectory(identityDirectory(draft))
  try {
    const state = localState(draft)
    for (const name of DOCUMENTS) {
      const bytes = files.get(name)
      if (bytes !== undefined) await state.documents(name).write(() => bytes)
    }
    {
      await using table = await state.openMembers()
      await table.write(members)
      await using sets = state.sets
      await sets.write(splitSetRows(files).sets)
      await using journal = await state.openJournal()
      const batch: JournalRecord[] = []
      for await (const bytes of facts)
        if (batch.push(decodeObject(JournalRecord, bytes, 'journaled fact')) === APPENDED_AT_ONCE)
          await journal.append(batch.splice(0))
      await journal.append(batch)
    }
    await amend?.(state.documents)
    await moveLocalState(draft, data)
    for (const name of IDENTITY_FILES) {
      const bytes = files.get(name)
      if (bytes !== undefined) await writePrivate(identityDirectory(data), name, bytes)
    }
  } finally {
    await rm(draft, { recursive: true, force: true })
  }
}
