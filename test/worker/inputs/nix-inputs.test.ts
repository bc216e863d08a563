/** The inodes of the inputs of Nix and Guix builds. */
import assert from 'node:assert/strict'
import { readdirSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { numbered, openTreeScene } from './tree-scene.ts'

test('nix inputs: objects share no inode, and only the first of equal files is a link to the blob store', async () => {
  await using scene = await openTreeScene()
  const large = 'large'.repeat(300_000)
  const tree = { large, twin: large, ...numbered(40, (at) => `#!${at}`) }
  const objects = { left: tree, right: tree, other: { large }, first: large, second: large }
  for (const round of ['new', 'idle']) {
    const acquired = await Promise.all(
      Object.entries(objects).map(async ([name, model]) => {
        const entry = await scene.entryOf(model)
        assert(entry.kind !== 'symlink')
        return scene.trees.acquireObject(entry, name)
      }),
    )
    const files = acquired
      .flatMap(({ path }) =>
        statSync(path).isFile() ? path : readdirSync(path).map((name) => join(path, name)),
      )
      .map((path) => statSync(path))
    assert.equal(new Set(files.map(({ ino }) => ino)).size, 2 * 42 + 3, round)
    assert.equal(files.filter(({ nlink }) => nlink > 1).length, 41, round)
    for (const object of acquired) object.release()
  }
})
