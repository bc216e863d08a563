/**
 * The register of a mesh in Level, at its root: join tokens, and members. All of it is in memory as well; a change
 * is on disk before anybody hears of it.
 */
import { LevelHealer } from '../../store/level-healer.ts'
import { openLevel, readAll } from '../../store/open-level.ts'
import { decodeObject, encodeObject } from '../../wire/codec/cbor.ts'
import { StoredMember, StoredToken } from '../../wire/trust/members.ts'

const TOKEN = 't'
const MEMBER = 'm'

export interface Register extends AsyncDisposable {
  /** By id, the oldest first. */
  readonly tokens: ReadonlyMap<string, StoredToken>
  /** By peer id. */
  readonly members: ReadonlyMap<string, StoredMember>
  /** Resolves when all of it is on disk; in memory it holds at once. */
  put(change: {
    readonly tokens?: readonly StoredToken[]
    readonly member?: StoredMember
    readonly removedTokens?: readonly string[]
    readonly removedMembers?: readonly string[]
  }): Promise<void>
}

/** Throws MESH0105 when another process has it open, MESH0109 when it is damaged. */
export async function openRegister(directory: string): Promise<Register> {
  const place = {
    directory,
    holds: 'the register of members and join tokens',
    without: 'the root then starts without join tokens, and knows members again when they connect',
  }
  const db = await openLevel(place)
  const healer = new LevelHealer(db)
  const tokens: StoredToken[] = []
  const members = new Map<string, StoredMember>()
  for await (const [key, value] of readAll(db, place)) {
    if (String.fromCharCode(key[0] ?? 0) === TOKEN)
      tokens.push(decodeObject(StoredToken, value, 'join token in the register'))
    else {
      const member = decodeObject(StoredMember, value, 'member in the register')
      members.set(member.holder, member)
    }
  }
  tokens.sort((a, b) => a.atWallMs - b.atWallMs)
  const byId = new Map(tokens.map((token) => [token.id, token]))
  let last: Promise<unknown> = Promise.resolve()
  return {
    tokens: byId,
    members,
    async put({ tokens: changed = [], member, removedTokens = [], removedMembers = [] }) {
      const batch = db.batch()
      for (const token of changed) {
        byId.set(token.id, token)
        batch.put(keyOf(TOKEN, token.id), encodeObject(StoredToken, token))
      }
      if (member !== undefined) {
        members.set(member.holder, member)
        batch.put(keyOf(MEMBER, member.holder), encodeObject(StoredMember, member))
      }
      for (const id of removedTokens) {
        byId.delete(id)
        batch.del(keyOf(TOKEN, id))
      }
      for (const holder of removedMembers) {
        members.delete(holder)
        batch.del(keyOf(MEMBER, holder))
      }
      const done = last.then(() => healer.write(() => batch.write({ sync: true })))
      last = done.catch(() => undefined)
      await done
    },
    async [Symbol.asyncDispose]() {
      await last
      await db.close()
    },
  }
}

const keyOf = (kind: string, id: string): Uint8Array => Buffer.from(`${kind}${id}`)
