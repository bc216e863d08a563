/** Tests which pinned closures the root reads again. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import type { Closure, NixObject } from '../../../../src/nix/archives/closure.ts'
import { decidedContentOf } from '../../../../src/nix/paths/content-id.ts'
import { hashPartOfPath } from '../../../../src/nix/encoding/store-path.ts'
import { PinnedDecisions } from '../../../../src/node/coordinator/paths/pinned-decisions.ts'
import { ImageNameTable } from '../../../../src/scheduler/state/images.ts'
import { sha256, type Digest } from '../../../../src/wire/core/digest.ts'
import type { PathDecision } from '../../../../src/wire/jobs/path-decisions.ts'
import { StepClock } from '../../../store/support.ts'

const objectOf = (letter: string): NixObject => ({
  path: `/nix/store/${letter.repeat(32)}-${letter}`,
  entry: { kind: 'file', digest: sha256(letter), size: 1, executable: false },
  nar: { sha256: sha256(letter), sizeBytes: 1 },
  references: [],
})

test('pinned decisions: a pin is read again only if it has lost a host, after a drop, or after an hour', async () => {
  const [clock, images] = [new StepClock(), new ImageNameTable()]
  const decided = new Map<string, PathDecision>()
  const closures = new Map<Digest, readonly [name: string, Closure]>()
  const read: string[] = []
  const decisions = new PinnedDecisions({
    clock,
    images,
    renew: () => assert.fail(),
    table: {
      load: async () => (hash) => decided.get(hash),
      isPinned: ({ pinnedIn }) => pinnedIn !== undefined && images.isPin(pinnedIn),
      async write(moved) {
        for (const one of moved) decided.set(hashPartOfPath(one.path), one)
      },
    },
    nixObjects: {
      async read({ digest }) {
        const [name, closure] = closures.get(digest) ?? assert.fail()
        read.push(name)
        return closure
      },
    },
  })
  const readInRound = async (): Promise<string[]> => {
    await decisions.round(new AbortController().signal)
    return read.splice(0)
  }
  /** Pins a closure with a path for each letter of its name. */
  const pin = async (name: string): Promise<void> => {
    const ref = { digest: sha256(name), size: 1 }
    const objects = name.split('').map(objectOf)
    const closure = new Map(objects.map((one) => [one.path, one]))
    closures.set(ref.digest, [name, closure])
    for (const one of objects)
      if (!decided.has(hashPartOfPath(one.path)))
        decided.set(hashPartOfPath(one.path), { ...decidedContentOf(one), closure: ref })
    const named = { ...ref, name, by: 'me', system: 'any', label: 'pin', version: 1, atWall: 0 }
    const more = { sizeBytes: 1, fileCount: 1, from: { peerId: 'store', name: 'store' } }
    images.evolve({ type: 'image-set', ...named, ...more, pin: { label: name, paths: [] } })
    await decisions.pointTo(ref, closure)
  }
  await readInRound()
  for (const name of ['ab', 'bc', 'd']) {
    await pin(name)
    assert.deepEqual(await readInRound(), [])
  }
  images.evolve({ type: 'image-removed', name: 'ab', by: 'me', atWall: 0 })
  assert.deepEqual(await readInRound(), ['bc'])
  assert.equal(decided.get('b'.repeat(32))?.pinnedIn, sha256('bc'))
  decisions.outdate()
  assert.deepEqual(await readInRound(), ['bc', 'd'])
  assert.deepEqual(await readInRound(), [])
  clock.step(3_600_000)
  assert.deepEqual(await readInRound(), ['bc', 'd'])
})
