/** What the root decides when it cannot read a closure. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { encodeClosure } from '../../../../src/nix/archives/closure.ts'
import { NixPathAuthority } from '../../../../src/node/coordinator/paths/path-authority.ts'
import type { PathAnswer } from '../../../../src/scheduler/state/events.ts'
import { closureWith, objectOf } from '../../../sim/nix/store-truth.ts'

function closureOf(name: string) {
  const object = objectOf(`/nix/store/${name.charAt(0).repeat(32)}-${name}`, name)
  const objects = closureWith(object)
  const { digest, size } = encodeClosure(objects).entry
  return { path: object.path, ref: { digest, size }, objects }
}

test('path authority: an input that no node sends proves no output', async () => {
  const [input, output] = [closureOf('input'), closureOf('made')]
  const answered = Promise.withResolvers<PathAnswer>()
  const none = { find: () => undefined }
  const state = { nodeFacts: { revoked: new Map() }, paths: none, privatePaths: none }
  const deps = {
    clock: { nowMs: () => 1, wallMs: () => 1 },
    driver: {
      apply: answered.resolve,
      applyDurably: () => assert.fail('a decision is made'),
      scheduler: { recoveringUntilMs: 0, state },
    },
    objects: { findByHash: async () => new Map() },
    nixObjects: {
      unpackRivalsOf: async () => undefined,
      read: async ({ digest }: { digest: string }) =>
        digest === output.ref.digest ? output.objects : undefined,
    },
    maySupply: () => false,
    signal: new AbortController().signal,
  }
  // oxlint-disable-next-line typescript/no-unsafe-type-assertion -- one question reads only these parts
  new NixPathAuthority(deps as never).ask({
    id: 'q',
    closures: [{ ...output.ref, output: output.path }],
    by: { user: 'laptop/local', maySupply: false },
    job: { id: 'j', worker: 'w', kind: 'build', isProven: true, inputs: [input.ref] },
  })
  assert.equal(
    (await answered.promise).refusal?.message,
    `${output.path} has no proof: an input has changed or is lost`,
  )
})
