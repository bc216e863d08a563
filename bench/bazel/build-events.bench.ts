/** Measures the cost of build events for a cached Bazel build, and the page and the node's memory for many targets. */
import assert from 'node:assert/strict'
import { randomUUID } from 'node:crypto'
import { once } from 'node:events'
import { join } from 'node:path'
import * as z from 'zod'
import { openCluster, type Daemon } from '../../scripts/cluster.ts'
import { refOfBytes } from '../../src/wire/core/digest.ts'
import { BuildTargets } from '../../src/wire/jobs/build-events.ts'
import { OfflineBazel } from '../../test/clients/offline-bazel.ts'
import { order } from '../../test/e2e/caches/cache-client.ts'
import {
  completed,
  fileSet,
  finished,
  STREAM_METHOD,
  streamOf,
} from '../../test/gateway/bes/events.ts'
import { connectTo, framed } from '../../test/gateway/reapi/grpc-client.ts'
import { NEWER_BAZEL } from '../../test/support/needs.ts'
import { PROGRAMS } from '../../test/support/programs.ts'
import { openTab } from '../../test/web/browser.ts'
import { ownCpuSeconds, residentBytes } from '../support/processes.ts'
import {
  compared,
  figure,
  isChosen,
  IS_SMALLEST,
  median,
  mediansOf,
  sized,
  timed,
  type Figures,
  type Subject,
} from '../subject.ts'

const ACTIONS = 1_000
const TARGETS = sized(10_000, 10)
const WARM_UP_ROUNDS = 1
const ROUNDS = 7

/** Builds after `bazel clean` with a cache hit for every action, in turn with and without events. */
async function cachedBuild(directory: string, node: Daemon): Promise<Figures> {
  await using bazel = new OfflineBazel(directory, NEWER_BAZEL)
  const grpc = (node.file.http ?? '').replace('http:', 'grpc:')
  bazel.write(
    'BUILD',
    `load(":defs.bzl", "step")
[step(name = "t%d" % n, script = "echo %d > $1" % n) for n in range(${ACTIONS})]
filegroup(name = "one", srcs = ["t%d" % n for n in range(${ACTIONS})])`,
  )
  const build = async (...args: string[]): Promise<{ ms: number; cpuMs: number }> => {
    await bazel.start(['clean']).exit
    const cpuSeconds = ownCpuSeconds(node.pid)
    const run = bazel.start(['build', `--remote_cache=${grpc}`, '--spawn_strategy=local', ...args])
    const ms = await timed(async () => assert.equal(await run.exit, 0, run.output()))
    return { ms, cpuMs: 1000 * (ownCpuSeconds(node.pid) - cpuSeconds) }
  }
  const compare = async (name: string, target: string): Promise<Figures> => {
    const without = await build(target)
    const { ms, cpuMs } = await build(target, `--bes_backend=${grpc}`)
    return {
      [`cached build of ${name} (peer: without events)`]: compared(ms, 'ms', without.ms),
      [`cached build of ${name}, CPU time of the node (peer: without events)`]: compared(
        cpuMs,
        'ms',
        without.cpuMs,
      ),
    }
  }
  const rounds: Figures[] = []
  while (rounds.length < WARM_UP_ROUNDS + ROUNDS)
    rounds.push({
      ...(await compare('one target', '//:one')),
      ...(await compare('1,000 targets', '//:all')),
    })
  return mediansOf(rounds.slice(WARM_UP_ROUNDS))
}

/** Sends and lists synthetic targets with one output each. Returns the node's peak resident memory meanwhile. */
async function record(node: Daemon, count: number): Promise<{ id: string; peakMib: number }> {
  const id = randomUUID()
  const events = Array.from({ length: count }, (_, at) => [
    fileSet(`${at}`, { [`package${at}/library.a`]: refOfBytes(Buffer.from(`${id}${at}`)) }),
    completed(`//package${at}:library`, `${at}`),
  ]).flat()
  const body = Buffer.concat(streamOf(id, [...events, finished(0)]).map(framed))
  let peakBytes = 0
  using _ = setInterval(() => (peakBytes = Math.max(peakBytes, residentBytes(node.pid))), 50)
  await using client = connectTo(node.file.http ?? '')
  const stream = client.session.request({ ':method': 'POST', ':path': STREAM_METHOD })
  for (let at = 0; at < body.length; at += 65_536)
    if (!stream.write(body.subarray(at, at + 65_536))) await once(stream, 'drain')
  await once(stream.end().resume(), 'end')
  assert.equal(
    BuildTargets.parse(await order(node, `requests/${id}/targets`)).targets.matchCount,
    count,
  )
  return { id, peakMib: peakBytes / 2 ** 20 }
}

async function manyTargets(node: Daemon): Promise<Figures> {
  const small = await record(node, TARGETS)
  const large = await record(node, 10 * TARGETS)
  const { code } = z.object({ code: z.string() }).parse(await order(node, 'sessions', {}))
  await using tab = await openTab(`${node.file.http}/login#${code}`)
  const show = async (): Promise<void> => {
    await tab.page.goto(`${node.file.http}/requests/${small.id}`)
    await tab.page.getByText(`${TARGETS} built`).waitFor()
  }
  const samples: number[] = []
  while (samples.length < sized(5, 1)) samples.push(await timed(show))
  return {
    'page of 10,000 targets': figure(median(samples), 'ms'),
    'peak memory at 100,000 targets (peer: 10,000)': compared(large.peakMib, 'MiB', small.peakMib),
  }
}

export const subject: Subject = {
  name: 'build-events',
  async run({ signal }) {
    await using cluster = await openCluster('mesh-bench', { signal, programs: PROGRAMS })
    const node = await cluster.start({ name: 'root', role: 'root,store' })
    return {
      ...(isChosen('many targets') && (await manyTargets(node))),
      ...(!IS_SMALLEST &&
        isChosen('cached build') &&
        (await cachedBuild(join(cluster.directory, 'bazel'), node))),
    }
  },
}
