/** An unmodified Guix substitutes the archives that a node keeps. */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { encodeNix32 } from '../../../src/nix/encoding/nix32.ts'
import { hashPartOfPath } from '../../../src/nix/encoding/store-path.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { startGuix } from '../../support/guix.ts'
import { lacks } from '../../support/needs.ts'
import { openMesh, until } from '../meshes.ts'
import { make, openUpstream, upload } from '../nix/archives.ts'

test(
  'guix: substitutes kept archives in a compression that it reads',
  { skip: lacks('a userland with Guix') },
  async (t) => {
    await using mesh = await openMesh(t)
    const pathOf = (name: string): string => `/gnu/store/${encodeNix32(randomBytes(20))}-${name}`
    const own = await make('zstd', 2_500_000, pathOf('own'))
    const passed = await make('gzip', 400_000, pathOf('passed'))
    const unreadable = await make('zstd', 400_000, pathOf('unreadable'))
    using upstream = await openUpstream([passed, unreadable])
    const node = await mesh.start(upstream.options)
    assert.equal(await upload(node, own), 201)
    const cache = `${node.file.http}/guix`
    await until('the compressed archive', async () => {
      const response = await fetch(`${cache}/${hashPartOfPath(own.info.path)}.narinfo`)
      return (await response.text()).includes('Compression: zstd') || undefined
    })
    const root = join(mesh.directory, 'guix')
    await using guix = await startGuix({
      root,
      daemonArgs: [`--substitute-urls=${cache}`],
    })
    writeFileSync(join(root, 'key'), await (await fetch(`${cache}/public-key`)).text())
    await guix.output('guix archive --authorize </key')
    // This Guix has no library for zstd.
    for (const [{ info, files }, extension] of [
      [own, ''],
      [unreadable, ''],
      [passed, '.gz'],
    ] as const) {
      const { code, stderr } = await guix.run(`guix build ${info.path}`)
      assert.equal(code, 0, stderr)
      assert.match(stderr, new RegExp(`downloading from \\S+\\.nar${extension} `))
      assert.equal(sha256(readFileSync(join(root, info.path, 'file-1'))), sha256(files[1] ?? ''))
    }
  },
)
