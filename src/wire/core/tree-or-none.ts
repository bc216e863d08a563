/** Lenient decoding of directory listings from peers. */
import { hasCode } from '../../base/errors.ts'
import { decodeTree, type Tree } from './tree.ts'

/** Returns undefined for a malformed listing; the tree walk reports the error later. */
export function tryDecodeTree(bytes: Uint8Array): Tree | undefined {
  try {
    return decodeTree(bytes)
  } catch (error) {
    if (!hasCode(error, 'MESH0210', 'MESH0211')) throw error
    return undefined
  }
}
