/** Searches an output on disk for secrets, before any of it enters the store. */
import { createReadStream } from 'node:fs'
import { lstat, readdir, readlink } from 'node:fs/promises'
import { hasCode } from '../../base/errors.ts'

/** A shorter secret, such as a user name, occurs in innocent files. */
const SECRET_BYTES_MIN = 8

/** Returns the name of a secret that is in a file, link or name at or below `path`. `secrets` has values by name. */
export async function findSecretIn(
  path: string,
  secrets: ReadonlyMap<string, string>,
): Promise<string | undefined> {
  const wanted = [...secrets]
    .map(([name, value]) => ({ name, bytes: Buffer.from(value) }))
    .filter(({ bytes }) => bytes.byteLength >= SECRET_BYTES_MIN)
  const overlapBytes = Math.max(0, ...wanted.map(({ bytes }) => bytes.byteLength))
  const pending = wanted.length === 0 ? [] : [Buffer.from(path)]
  async function* piecesOf(at: Buffer): AsyncIterable<Buffer> {
    const stat = await lstat(at)
    if (stat.isSymbolicLink()) yield await readlink(at, 'buffer')
    for (const name of stat.isDirectory() ? await readdir(at, 'buffer') : []) {
      pending.push(Buffer.concat([at, Buffer.from('/'), name]))
      yield name
    }
    let piece = Buffer.alloc(0)
    for await (const bytes of stat.isFile() ? createReadStream(at) : []) {
      piece = Buffer.concat([piece.subarray(-overlapBytes), bytes])
      yield piece
    }
  }
  for (let next = pending.pop(); next !== undefined; next = pending.pop())
    try {
      for await (const piece of piecesOf(next)) {
        const found = wanted.find(({ bytes }) => piece.includes(bytes))
        if (found !== undefined) return found.name
      }
    } catch (error) {
      // The store refuses such a path too.
      if (!hasCode(error, 'ENAMETOOLONG')) throw error
    }
  return undefined
}
