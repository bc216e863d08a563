/** Tests which compiles count as one build. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { findEnclosingBuild } from '../../../src/compile/build/identity.ts'

/** No process has this pid, so it has no build tool above it. */
const PID = 2 ** 22 + 1

test('build identity: without a build tool, each cache of a process group has its own build', () => {
  const idOf = (cache: string) =>
    findEnclosingBuild({ env: { MESH_CC_CACHE: cache }, cwd: '/src', pid: PID }).id
  assert.equal(idOf('/a'), idOf('/a'))
  assert.notEqual(idOf('/a'), idOf('/b'))
})
