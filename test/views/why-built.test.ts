/** Why a job was built and not taken from the cache. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import {
  readPreviousGraph,
  previousRequestOf,
  explainCacheMisses,
} from '../../src/views/why-built.ts'
import type { AttemptView, JobView } from '../../src/wire/api/api.ts'
import { sha256 } from '../../src/wire/core/digest.ts'
import type { Derivation } from '../../src/wire/jobs/derivation.ts'
import { derivation, type DerivationOptions } from '../scheduler/samples.ts'

const ATTEMPT: AttemptView = {
  id: 'a-1',
  n: 1,
  node: 'ci-a',
  host: 'ci-a',
  arch: 'x86_64',
  platform: 'linux',
  environment: 'host',
  action: sha256('a'),
  state: 'done',
  phases: {},
  usage: null,
  startedAt: '',
  endedAt: '',
  error: null,
  exitCode: 0,
}
const job = (name: string, cached = false): JobView => ({
  id: `j-${name}`,
  request: 'r-2',
  name,
  key: null,
  state: 'done',
  cached,
  rewinds: 0,
  attempts: cached ? [] : [ATTEMPT],
})
const graph = (...derivations: readonly Derivation[]) => ({ derivations })

test('why-built: names changed inputs, rebuilt dependencies and new jobs', () => {
  const lib = (text: string) => derivation('lib', { sources: [text] })
  const app = derivation('app', { after: ['lib'] })
  const reasons = explainCacheMisses({
    jobs: [job('lib'), job('app'), job('docs', true), job('new')],
    graph: graph(lib('two'), app, derivation('docs'), derivation('new')),
    earlier: graph(lib('one'), app, derivation('docs')),
  })
  assert.deepEqual(
    [...reasons],
    [
      ['lib', 'changed: input in0'],
      ['app', 'dependencies that were rebuilt: lib'],
      ['new', 'it is new'],
    ],
  )
})

test('why-built: explains changed fields and variables, uncached jobs and unknown causes', () => {
  const reason = (before: Derivation | undefined, now: Derivation): string | undefined =>
    explainCacheMisses({
      jobs: [job('a')],
      graph: graph(now),
      earlier: before && graph(before),
    }).get('a')
  const a = (options: DerivationOptions = {}, env: Record<string, string> = {}): Derivation => ({
    ...derivation('a', options),
    env,
  })
  assert.equal(reason(a(), a({ args: ['-O3'], tools: ['cc'] })), 'changed: args, tools')
  assert.equal(
    reason(a({}, { CC: 'gcc', A: '1' }), a({}, { CC: 'clang', B: '1' })),
    'changed: variables CC, A, B',
  )
  assert.equal(
    reason(a(), a({ run: { cache: false } })),
    'it does not use the action cache (cache = false)',
  )
  assert.equal(
    reason(a(), a({ run: { credentials: ['key'] } })),
    'it uses secrets, and does not use the action cache',
  )
  assert.equal(reason(undefined, a()), 'there is no earlier request of this name to compare with')
  assert.match(reason(a(), a({ memoryBytes: 7 })) ?? '', /^nothing of it has changed/)
})

test('why-built: compares with the latest earlier request of the same name', () => {
  const at = (id: string, name: string, submittedAt: string) => ({ id, name, submittedAt })
  const all = [at('r-4', 'a', '4'), at('r-3', 'b', '3'), at('r-1', 'a', '1'), at('r-2', 'a', '2')]
  assert.equal(previousRequestOf(at('r-5', 'a', '3'), all)?.id, 'r-2')
  assert.equal(previousRequestOf(at('r-5', 'c', '3'), all), undefined)
})

test("why-built: falls back to the same user's latest request if another user's request is unreadable", async () => {
  const at = (id: string, user: string, submittedAt: string) => ({
    id,
    name: 'a',
    user,
    submittedAt,
  })
  const request = at('r-5', 'carl', '5')
  const all = [at('r-4', 'ann', '4'), at('r-3', 'carl', '3'), at('r-2', 'carl', '2')]
  const earlier = (readable: readonly string[], listed = all): Promise<string | undefined> =>
    readPreviousGraph(request, listed, async (id) =>
      readable.includes(id) ? `graph of ${id}` : undefined,
    )
  assert.equal(await earlier(['r-4', 'r-3']), 'graph of r-4')
  assert.equal(await earlier(['r-3', 'r-2']), 'graph of r-3')
  assert.equal(await earlier([], all.slice(0, 1)), undefined)
})
