/** The root's registry of join tokens and members. Held in memory; changes are durable before they are announced. */
import { decodeObject, encodeObject } from '../../wire/codec/cbor.ts'
import { StoredMember, StoredToken } from '../../wire/api/members.ts'
import type { Table } from '../state/durable-state.ts'

const TOKEN = 't'
const MEMBER = 'm'

export interface MemberRegistry {
  /** Join tokens by ID, oldest first. */
  readonly tokens: ReadonlyMap<string, StoredToken>
  readonly members: ReadonlyMap<string, StoredMember>
  /** Applies a change in memory immediately, and resolves when it is durable. */
  put(change: {
    readonly tokens?: readonly StoredToken[]
    readonly members?: readonly StoredMember[]
    readonly removedTokens?: readonly string[]
    readonly removedMembers?: readonly string[]
  }): Promise<void>
}

export function loadMemberRegistry(table: Pick<Table, 'rows' | 'write'>): MemberRegistry {
  const tokens: StoredToken[] = []
  const members = new Map<string, StoredMember>()
  for (const [key, value] of table.rows) {
    if (key.startsWith(TOKEN))
      tokens.push(decodeObject(StoredToken, value, 'join token in the register'))
    else {
      const member = decodeObject(StoredMember, value, 'member in the register')
      members.set(member.holder, member)
    }
  }
  tokens.sort((a, b) => a.atWallMs - b.atWallMs)
  const byId = new Map(tokens.map((token) => [token.id, token]))
  return {
    tokens: byId,
    members,
    async put({
      tokens: changed = [],
      members: written = [],
      removedTokens = [],
      removedMembers = [],
    }) {
      const changes = new Map<string, Uint8Array | null>()
      for (const token of changed) {
        byId.set(token.id, token)
        changes.set(TOKEN + token.id, encodeObject(StoredToken, token))
      }
      for (const member of written) {
        members.set(member.holder, member)
        changes.set(MEMBER + member.holder, encodeObject(StoredMember, member))
      }
      for (const id of removedTokens) {
        byId.delete(id)
        changes.set(TOKEN + id, null)
      }
      for (const holder of removedMembers) {
        members.delete(holder)
        changes.set(MEMBER + holder, null)
      }
      await table.write(changes)
    },
  }
}

export function memberNameOf(rows: Table['rows'], holder: string): string | undefined {
  const value = rows.get(MEMBER + holder)
  return value && decodeObject(StoredMember, value, 'member in the register').name
}
