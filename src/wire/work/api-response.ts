/** Parses API responses that were forwarded between nodes. */
import { isErrorCode, MeshError } from '../../base/errors.ts'
import { Problem } from '../api/api.ts'
import { parseWith } from '../codec/cbor.ts'
import type { ApiResponse } from './work-messages.ts'

/** Returns the JSON body of a 200 response; otherwise throws the error in the body. */
export function parseApiResponse({ status, body }: Pick<ApiResponse, 'status' | 'body'>): unknown {
  const value: unknown = JSON.parse(body)
  if (status === 200) return value
  const { code, detail, hints } = parseWith(Problem, value, 'problem')
  throw new MeshError(isErrorCode(code) ? code : 'MESH0505', detail, { hints })
}
