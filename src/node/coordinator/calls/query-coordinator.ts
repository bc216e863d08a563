/** A question to the owner of requests, asked by this node for its users. */
import { answered } from '../../../wire/answered.ts'
import type { Authority } from './coordinator.ts'
import type { Asker } from '../../trust/principals.ts'

/** The JSON that a GET of `path` gives, or a POST where there is a body. Throws what the owner answers. */
export async function askOwner(
  { authority, by }: { readonly authority: Authority; readonly by: Asker },
  path: string,
  body = '',
): Promise<unknown> {
  const verb = body === '' ? 'GET' : 'POST'
  return answered(await authority.answer({ verb, path, body, by, hops: 0 }))
}
