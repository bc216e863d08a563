/** The size of an input is that of its files. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { composeTree } from '../../../src/client/upload/compose-tree.ts'
import { TreeSizeCalculator } from '../../../src/client/upload/tree-size.ts'
import { Upload } from '../../../src/client/upload/upload.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import type { Entry } from '../../../src/wire/core/tree.ts'

const file = (size: number): Entry => ({
  kind: 'file',
  digest: sha256(Buffer.from(String(size))),
  size,
  executable: false,
})

test("tree-size: a directory's size includes every occurrence of each file", async () => {
  const upload = new Upload()
  const entries = { 'a/one': 1000, 'b/one': 1000, 'b/deep/two': 200, three: 30 }
  const tree = composeTree(
    upload,
    new Map(Object.entries(entries).map(([path, size]) => [path, file(size)])),
  )
  const sizes = new TreeSizeCalculator(upload)
  assert.equal(await sizes.of(tree), 2230)
  assert.equal(await sizes.of(file(7)), 7)
  assert.equal(await sizes.of({ kind: 'dir', digest: sha256(Buffer.from('else')), size: 50 }), 50)
})
