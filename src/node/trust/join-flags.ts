/** `identity/join-flags`: the parents and mirrors that `mesh-node join` was given, for later starts without them. */
import * as z from 'zod'
import { readPrivateObject, writePrivate } from '../../io/fs/private-file.ts'
import { encodeObject } from '../../wire/codec/cbor.ts'
import { identityDirectory } from '../process/identity.ts'
import { join } from 'node:path'

const FILE = 'join-flags'

const JoinFlags = z.object({
  parent: z.array(z.string()).readonly().optional(),
  mirror: z.array(z.string()).readonly().optional(),
})
export type JoinFlags = z.infer<typeof JoinFlags>

export const readJoinFlags = (data: string): JoinFlags =>
  readPrivateObject(JoinFlags, join(identityDirectory(data), FILE), {
    holds: 'the flags that this node has joined with',
    without: 'the node then needs --parent and --mirror again',
  }) ?? {}

export const writeJoinFlags = (data: string, flags: JoinFlags): Promise<void> =>
  writePrivate(identityDirectory(data), FILE, encodeObject(JoinFlags, flags))

/** Returns the flags that were remembered, such as `--parent`. */
export async function forgetJoinFlags(data: string, names: ReadonlySet<string>): Promise<string[]> {
  if (!names.has('parent') && !names.has('mirror')) return []
  const all = Object.entries(readJoinFlags(data))
  const forgotten = all.filter(([name]) => names.has(name)).map(([name]) => `--${name}`)
  if (forgotten.length > 0)
    await writeJoinFlags(data, Object.fromEntries(all.filter(([name]) => !names.has(name))))
  return forgotten
}
