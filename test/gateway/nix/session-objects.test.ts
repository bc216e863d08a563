/** What a session takes for its user's private paths. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { SessionObjects } from '../../../src/gateway/nix/session-objects.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'

test('session objects: a root of 0.7 answers with shared paths, and a dropped one or a log is not private', async () => {
  const closure = { digest: sha256('closure'), size: 1 }
  const content = sha256('content')
  const [own, dropped, logged] = ['a'.repeat(32), 'b'.repeat(32), 'c'.repeat(32)]
  const objects = [
    { path: `/nix/store/${own}-own`, closure, content },
    { path: `/nix/store/${dropped}-dropped`, closure, content, isDropped: true },
    { path: `/nix/store/${logged}-logged.drv`, closure },
  ]
  const session = new SessionObjects({
    rights: async () => ({ maySupply: false, keys: [] }),
    ask: async () => ({ isDecided: true, objects }),
    onPrivate: () => undefined,
  })
  const found = await Promise.all([own, dropped, logged].map((hash) => session.closureOf(hash)))
  assert.deepEqual(found, [closure, undefined, undefined])
})
