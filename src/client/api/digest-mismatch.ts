/** Handles blobs whose bytes do not match their digest: the client reports it and asks the daemon to hash its copy. */
import { MeshError } from '../../base/errors.ts'
import { cidOf, parseCid, type Digest } from '../../wire/core/digest.ts'
import { openClient } from './client.ts'
import type { Arguments } from '../invocation/command.ts'
import type { Context } from '../invocation/context.ts'

export function digestMismatchError(digest: Digest, kind: 'raw' | 'object' = 'raw'): MeshError {
  const cid = cidOf(digest, kind)
  return new MeshError('MESH0502', `the daemon sent bytes that do not match ${cid}`, { where: cid })
}

/** Asks the daemon to recheck the corrupt blob named in the error, so that a retry does not get the same bad copy. */
export async function reportCorruptBlob(
  { where = '' }: MeshError,
  context: Context,
  args: Arguments,
): Promise<void> {
  const object = parseCid(where)
  if (object === undefined) return
  using client = await openClient(context, args)
  await client.complain(object.digest)
}
