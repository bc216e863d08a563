/** A graph that is too big for one request is submitted in parts, from the bottom up. */
import assert from 'node:assert/strict'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { findDerivation } from '../../src/cli/store-graph/read-derivations.ts'
import { graphFromDrvFiles } from '../../src/cli/store-graph/store-graph.ts'
import { Upload } from '../../src/client/upload/upload.ts'
import type { LocateStoreObjects, StoreObjectLocation } from '../../src/nix/object-plan.ts'
import { sha256 } from '../../src/wire/core/digest.ts'
import { openNix } from '../e2e/nix/nix.ts'

test('parts: each part of a large graph depends only on earlier parts', async (t) => {
  const directory = mkdtempSync(join(tmpdir(), 'parts-'))
  t.after(() => rmSync(directory, { recursive: true, force: true }))
  const nix = openNix(t, directory)
  if (nix === undefined) return
  const top = (await nix.instantiate('graph.nix')).get('top') ?? ''
  const built = new Set<string>()
  const find: LocateStoreObjects = async (paths) =>
    new Map(
      paths
        .filter((path) => built.has(path))
        .map((path): [string, StoreObjectLocation] => [
          path,
          { kind: 'mesh', path, closure: { digest: sha256(path), size: 1 }, needs: [] },
        ]),
    )
  const parts: string[][] = []
  const laterCounts: number[] = []
  const files = [findDerivation(nix.root + top)]
  for (let laterCount = Infinity; laterCount > 0;) {
    const upload = new Upload()
    const deps = { upload, find, partBytesMax: 1 }
    const part = await graphFromDrvFiles(deps, files, new Map([[top, 'top']]))
    laterCount = part.laterCount
    laterCounts.push(laterCount)
    const names = part.graph.derivations.map(({ name }) => name)
    parts.push(names)
    // Outputs of other parts are referenced only by content.
    for (const { inputs } of part.graph.derivations)
      for (const input of Object.values(inputs))
        if (input.kind === 'output') assert(names.includes(input.derivation))
    assert.deepEqual(part.graph.wanted, names)
    for (const { env } of part.graph.derivations)
      for (const path of Object.values(env)) built.add(path)
  }
  assert.deepEqual(
    laterCounts,
    parts.map((_part, at) => parts.length - 1 - at),
  )
  assert.deepEqual(parts.at(-1), ['top'])
})
