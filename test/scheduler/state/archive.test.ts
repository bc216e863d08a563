/** Archived jobs of a build look and behave like the others. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { jobOutputsAndLogs } from '../../../src/node/coordinator/blobs/last-copies.ts'
import { compressInMemory } from '../../../src/node/coordinator/driver/compress-in-memory.ts'
import { TimelineRecorder } from '../../../src/node/coordinator/driver/timeline.ts'
import { compactionFilterOf } from '../../../src/node/coordinator/journal/compaction-filter.ts'
import { listJobs } from '../../../src/node/coordinator/queries/lists.ts'
import { NameResolver } from '../../../src/node/coordinator/queries/name-resolver.ts'
import { jobView, waitExplanationView } from '../../../src/scheduler/explain/views.ts'
import { readSteps } from '../../../src/scheduler/state/archive.ts'
import { graphOf } from '../../../src/scheduler/state/make-request.ts'
import { addPart, report, slotJob, slotsOn, slotWorker } from '../direct-world.ts'
import { derivation, requestId } from '../samples.ts'
import { World } from '../world.ts'
import { outputsOf, requestView } from '../../../src/scheduler/explain/request-view.ts'

/** The first job waits, and the others have ended in reverse order. They fill more than one page. */
function build() {
  const world = new World()
  const node = slotWorker(world, 'w', 1)
  const jobs = Array.from({ length: 140 }, (_, at) => derivation(`n${at}`))
  addPart(world, 'ann', jobs)
  const [slot = assert.fail()] = slotsOn(node)
  const reports = jobs.slice(1).map((job) => slotJob(slot, job, 'built'))
  report(node, ...reports.toReversed())
  const { scheduler, eventTime } = world
  const { state } = scheduler
  const nameResolver = new NameResolver(state)
  const loadedCount = () => [...state.steps.loaded()].length
  return {
    world,
    node,
    slot,
    jobs,
    reports,
    state,
    nameResolver,
    loadedCount,
    list: (query = '') =>
      listJobs(
        { scheduler, nameResolver, eventTime, ownerName: 'root' },
        new URLSearchParams(query),
      ),
    archive: () => {
      state.archive.shrink(compressInMemory, Infinity, 0)
      assert.equal(loadedCount(), 1)
    },
  }
}

type Build = ReturnType<typeof build>

test('lists, the graph, the timeline and compaction read finished jobs from the archive without moving them out of it', () => {
  const { world, state, jobs, list, archive, loadedCount } = build()
  const request = world.request('ann')
  const seen = () => [
    ['', 'name=n1*', 'state=waiting', 'state=done&node=w&limit=5'].map(list),
    outputsOf(request),
    requestView(world.scheduler, request, 'root', world.eventTime),
    [...readSteps(request)].map(({ ending }) => [ending?.kind, ending?.attempt?.id]),
    [...jobOutputsAndLogs(state)],
    new Map(new TimelineRecorder(state).view('', world.eventTime).bars.map((bar) => [bar.id, bar])),
    world.facts.map(compactionFilterOf(state)),
  ]
  const [before, all] = [seen(), list()]
  archive()
  assert.deepEqual(seen(), before)
  assert.deepEqual(graphOf(request).derivations, jobs)
  addPart(world, 'ann', [derivation('next')])
  world.cancel('ann')
  assert.equal(loadedCount(), 2)
  assert.deepEqual(list(`after=${all[7]?.id}&limit=20`), all.slice(8, 28))
})

test('a job moved to the archive of finished jobs is still found by id, id prefix, name or attempt id', () => {
  const { world, nameResolver, archive } = build()
  const { scheduler, eventTime } = world
  const shown = (id: string) =>
    [
      jobView(scheduler, nameResolver.step(id), eventTime),
      waitExplanationView(scheduler, nameResolver.step(id), eventTime, undefined),
    ] as const
  const before = shown('n5')
  const [{ id, attempts }] = before
  for (const word of [id, id.slice(0, -1), 'n5', attempts[0]?.id ?? '']) {
    archive()
    assert.deepEqual(shown(word), before)
  }
})

const EVENTS: Record<string, (scene: Build) => void> = {
  'a repeated report': ({ node, reports }) => report(node, ...reports),
  'a repeated job': ({ world, jobs }) => addPart(world, 'ann', jobs.slice(3, 5)),
  'a lost output': ({ world }) =>
    world.apply({ type: 'lost', request: requestId('ann'), derivation: 'n5' }),
  'a revoked worker': ({ world, slot }) =>
    world.apply({ type: 'revoked', node: slot.node, by: 'op', sinceWall: 0, rebuild: true }),
}
for (const [title, happen] of Object.entries(EVENTS))
  test(`${title} has the same effect whether or not finished jobs were moved to the scheduler's archive`, () => {
    const [plain, archived] = [build(), build()]
    archived.archive()
    happen(plain)
    happen(archived)
    assert.deepEqual(archived.world.facts, plain.world.facts)
    assert.deepEqual(archived.list(), plain.list())
  })

test('evicting a build from the scheduler also removes its jobs from the archive of finished jobs', () => {
  const { world, state, archive } = build()
  const request = world.request('ann')
  archive()
  world.cancel('ann')
  state.evolve({ type: 'evicted', request: request.wire.id })
  assert.equal(request.steps.get('n5')?.phase, 'done')
  assert.deepEqual(
    [state.steps.size, state.jobs.size, state.attempts.size, [...state.archive.attempts()]],
    [0, 0, 0, []],
  )
})
