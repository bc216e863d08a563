/** A request that skips known failures still builds a job whose failure was due to its machine. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { revoke } from '../revocations.ts'
import { derivation, environment, sha, type DerivationOptions } from '../samples.ts'
import { failed, World, type WorldNode } from '../world.ts'

interface Case {
  readonly logTail?: string
  readonly exitCode?: number
  readonly job?: DerivationOptions
  /** The job of the second request, if it differs. */
  readonly later?: DerivationOptions
  readonly afterwards?: (world: World, node: WorldNode) => void
}

function isSkipped({
  logTail = 'error: no',
  exitCode = 2,
  job,
  later = job,
  afterwards,
}: Case): boolean {
  const world = new World()
  const isolation = job?.sealed === false ? 'host' : 'namespace'
  const environments = [environment({ isolation })]
  const node = world.node('n1', { environments })
  node.hostFiles = { digests: [sha('old')], sinceWallMs: 0 }
  node.sync()
  world.submit('first', [derivation('a', job)])
  node.take()
  node.finish({ ...failed, logTail, exitCode })
  assert.equal(world.step('first', 'a').failure?.code, 'MESH0401')
  world.node('n2', { environments })
  world.pass(1_000)
  afterwards?.(world, node)
  world.submit('second', [derivation('a', later)], { knownFailuresMs: 3_600_000 })
  return world.step('second', 'a').failure?.code === 'MESH0410'
}

test("known failures: a builder's own error counts", () => {
  assert(isSkipped({}))
  assert(isSkipped({ logTail: 'FAIL: test_killed_child\nmake: *** [Makefile:2: check] Error 1\n' }))
})

test('known failures: a failure counts only for the same needs', () => {
  for (const job of [{ cpusMax: 2 }, { memoryBytes: 2 ** 24 }])
    assert.deepEqual([isSkipped({ job }), isSkipped({ job, later: {} })], [true, false])
})

test('known failures: a failure with other needs hides none', () => {
  const afterwards = (world: World, node: WorldNode): void => {
    world.submit('other', [derivation('a', { memoryBytes: 2 ** 24 })])
    node.take()
    node.finish(failed)
    assert.equal(world.step('other', 'a').failure?.code, 'MESH0401')
  }
  assert(isSkipped({ afterwards }))
})

test('known failures: a killed process or an exhausted resource below the builder does not count', () => {
  const counted = [
    'make: *** [Makefile:2: all] Killed',
    'make: *** [Makefile:2: all] Terminated',
    'make: *** [Makefile:2: all] Error 137',
    'bash: line 1:    17 Killed                  ld -o big',
    'collect2: fatal error: ld terminated with signal 9 [Killed]',
    'command "ninja" failed with signal 9',
    "process didn't exit successfully: `rustc` (signal: 9, SIGKILL: kill)",
    'cc1plus: out of memory allocating 65536 bytes after a total of 1 bytes',
    "terminate called after throwing an instance of 'std::bad_alloc'",
    'memory allocation of 1024 bytes failed',
    'sort: memory exhausted',
    'MemoryError',
    'java.lang.OutOfMemoryError: Java heap space',
    'bash: fork: retry: Resource temporarily unavailable',
    'Too many open files in system',
    'Error: ENOSPC: no space left on device, write',
    'write /build/a.o: input/output error',
  ].filter((logTail) => isSkipped({ logTail }))
  assert.deepEqual(counted, [])
})

test('known failures: a builder that a signal from outside has ended does not count', () => {
  assert.deepEqual(
    [129, 130, 137, 143].filter((exitCode) => isSkipped({ exitCode })),
    [],
  )
})

test('known failures: a job without a sandbox has the network, and does not count', () => {
  assert(!isSkipped({ job: { sealed: false } }))
})

test("known failures: a failure no longer counts when its worker's files have changed", () => {
  const afterwards: Case['afterwards'] = (world, node) => {
    node.hostFiles = { digests: [sha('new')], sinceWallMs: world.eventTime.wallMs }
    node.sync()
  }
  assert(!isSkipped({ afterwards }))
})

test('known failures: a failure on a revoked node does not count', () => {
  assert(!isSkipped({ afterwards: (world, node) => revoke(world, node) }))
})
