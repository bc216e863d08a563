/** Decodes a blob that a peer calls a directory. */
import { hasCode } from '../../base/errors.ts'
import { decodeTree, type Tree } from '../../wire/core/tree.ts'

/** Undefined for a malformed listing. The walk of the tree reports that error; a transfer has no need to. */
export function treeOrNone(bytes: Uint8Array): Tree | undefined {
  try {
    return decodeTree(bytes)
  } catch (error) {
    if (!hasCode(error, 'MESH0210', 'MESH0211')) throw error
    return undefined
  }
}
