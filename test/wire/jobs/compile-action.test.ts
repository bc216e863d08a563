/** Which actions a worker treats as compiles of `mesh cc`. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { derivationOf } from '../../../src/compile/job/derivation.ts'
import { isCompile } from '../../../src/wire/jobs/compile-action.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'

test('compile-action: an action counts as a compile only if it runs the mesh cc script in an image', () => {
  const job = { words: ['cc'], cwd: '/', env: {}, outputDirectories: [], layers: [], images: [] }
  const { builder, args } = derivationOf(job, 'a.o').derivation
  const image = [{ kind: 'dir', digest: sha256('layer'), size: 5 } as const]
  assert(isCompile({ argv: [builder, ...args], image }))
  assert(!isCompile({ argv: [builder, ...args] }))
  assert(!isCompile({ argv: ['/bin/sh', '-c', 'make'], image }))
  assert(!isCompile({ argv: ['/bin/cp', '-r', 'src', 'mesh-cc'], image }))
})
