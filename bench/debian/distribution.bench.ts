/**
 * Plans all of Debian 12 `main` with examples/debian, and schedules it on a real root. The workers are simulated: nothing
 * is downloaded or built. The client leaves, the root is killed once, and another member submits small builds meanwhile.
 * Needs this machine's Debian mirror, for the indexes.
 */
import assert from 'node:assert/strict'
import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { lastJson, openCluster, run, type Daemon } from '../../scripts/cluster.ts'
import { Submitted } from '../../scripts/small-mesh.ts'
import { systemRandom, randomId } from '../../src/base/random.ts'
import { RequestView } from '../../src/wire/api/api.ts'
import { derivation } from '../../test/scheduler/samples.ts'
import { MESH, PROGRAMS } from '../../test/support/programs.ts'
import { joined } from '../node/member-host.ts'
import {
  compared,
  figure,
  isChosen,
  median,
  quantile,
  timed,
  type Context,
  type Figure,
  type Subject,
} from '../subject.ts'
import { askDaemon } from '../support/daemon-api.ts'
import { ownCpuSeconds, peakResidentBytes } from '../support/processes.ts'
import { draw, sourcePackages } from './draw.ts'
import { startSimulatedWorker } from './simulated-worker.ts'

const GRAPH = join(import.meta.dirname, '../../examples/debian/graph.ts')
/** apt's indexes and answers. The case `whole` uses those of `resolving`, also from an earlier run. */
const CACHE = '/var/tmp/mesh-bench-distribution'
const SEED = 85
const WORKERS = 8

const viewOf = async (daemon: Daemon, id: string): Promise<RequestView> =>
  RequestView.parse(JSON.parse(await askDaemon(daemon, 'GET', `/api/requests/${id}`)))

/** Returns the milliseconds from the submission of one new job to its end. */
function smallBuildMs(daemon: Daemon): Promise<number> {
  const id = randomId(systemRandom(), 'r')
  const graph = {
    v: 1,
    name: 'small',
    derivations: [derivation('small', { args: [id] })],
    wanted: ['small'],
  }
  return timed(async () => {
    await askDaemon(daemon, 'PUT', `/api/requests/${id}`, JSON.stringify({ graph }))
    await askDaemon(daemon, 'GET', `/api/requests/${id}/events`)
  })
}

async function schedule(
  { signal, log }: Context,
  env: Record<string, string>,
  { isKilled }: { readonly isKilled: boolean },
) {
  await using stack = new AsyncDisposableStack()
  const cluster = stack.use(await openCluster('mesh-bench', { signal, programs: PROGRAMS }))
  let root = await cluster.start({ name: 'root', role: 'root' })
  const [address = ''] = root.file.listen
  const dev = await cluster.start({ name: 'dev', role: 'client,store', parents: [root] })
  const order = ['token', 'create', '--quiet', '--role', 'worker', '--uses', `${WORKERS}`]
  const token = (await cluster.mesh(root, order)).stdout.trim()
  for (let at = 0; at < WORKERS; at++)
    stack.use(await startSimulatedWorker(await joined(token, `w${at}`, signal), address))
  await smallBuildMs(root)

  const smallMs: number[] = []
  let id: string | undefined
  const submitting = timed(async () => {
    const args = ['submit', GRAPH, '--keep-going', '--detach', '--json', '--progress', 'plain']
    id = Submitted.parse(lastJson(await cluster.mesh(dev, args, { env, isShown: true }))).request
  })
  const isAccepted = (): Promise<boolean> =>
    Promise.race([submitting.then(() => true), delay(500, false)])
  while (!(await isAccepted())) smallMs.push(await smallBuildMs(root))
  const submitMs = await submitting
  assert(id !== undefined)

  const spent = { cpuSeconds: 0, peakBytes: 0, restartMs: 0 }
  const note = (): void => {
    spent.cpuSeconds += ownCpuSeconds(root.pid)
    spent.peakBytes = Math.max(spent.peakBytes, peakResidentBytes(root.pid))
  }
  let waitingBefore = Infinity
  let view = await viewOf(root, id)
  for (let round = 1; view.endedAt === null; round++) {
    await delay(500, undefined, { signal })
    smallMs.push(await smallBuildMs(root))
    if (round % 4 === 0) view = await viewOf(root, id)
    if (round % 40 === 0) {
      log(JSON.stringify(view.counts))
      assert(view.counts.waiting < waitingBefore, 'the request makes no progress')
      waitingBefore = view.counts.waiting
    }
    if (!isKilled || spent.restartMs > 0 || view.counts.waiting > view.counts.total / 2) continue
    note()
    await root.kill()
    spent.restartMs = await timed(async () => {
      root = await cluster.start({
        name: 'root',
        role: 'root',
        listen: address.replace(/\/p2p\/.*/, ''),
        readyMs: 600_000,
      })
    })
    // The replay is not part of the cost of a job.
    spent.cpuSeconds -= ownCpuSeconds(root.pid)
    await smallBuildMs(root)
  }
  note()
  log(
    JSON.stringify({
      ...view.counts,
      downloads: view.downloads?.total,
      seconds: view.wallMs / 1000,
    }),
  )
  assert(
    view.failures.every(({ code }) => code === 'MESH0401'),
    JSON.stringify(view.failures),
  )
  const { built, failed, total } = view.counts
  return {
    ...spent,
    submitMs,
    smallMs,
    total,
    cpuMsPerJob: (1000 * spent.cpuSeconds) / (built + failed),
  }
}

export const subject: Subject = {
  name: 'distribution',
  whyNotSmall: 'it plans all of Debian',
  async run(context) {
    const names = sourcePackages().map(({ name }) => name)
    const figures: Record<string, Figure> = {}
    const envOf = (packages: readonly string[]): Record<string, string> => ({
      XDG_CACHE_HOME: CACHE,
      PACKAGES: packages.join(' '),
    })
    const secondsToGenerate = async (packages: readonly string[]): Promise<number> => {
      const started = performance.now()
      const { code, stderr } = await run(
        'sh',
        ['-c', `${MESH} graph ${GRAPH} >/dev/null`],
        { env: envOf(packages) },
        context.signal,
      )
      assert.equal(code, 0, stderr)
      return (performance.now() - started) / 1000
    }
    if (isChosen('thousand')) {
      rmSync(CACHE, { recursive: true, force: true })
      for (const name of ['thousand: planned and accepted', 'thousand: again, unchanged']) {
        const { submitMs } = await schedule(context, envOf(draw(names, SEED, 1000)), {
          isKilled: false,
        })
        figures[name] = figure(submitMs / 1000, 's')
      }
    }
    if (isChosen('resolving')) {
      rmSync(CACHE, { recursive: true, force: true })
      figures['resolving: all packages, by mesh graph'] = figure(
        await secondsToGenerate(['*']),
        's',
      )
    }
    if (!isChosen('whole')) return figures
    const whole = await schedule(context, envOf(['*']), { isKilled: true })
    const tenth = await schedule(context, envOf(draw(names, SEED, names.length / 10)), {
      isKilled: false,
    })
    return {
      ...figures,
      'whole: derivations': figure(whole.total, ''),
      "whole: planned with apt's answers kept, and accepted": figure(whole.submitMs / 1000, 's'),
      "whole: the root's peak memory": figure(whole.peakBytes / 2 ** 20, 'MiB'),
      "whole: the root's CPU time for a job (peer: a tenth of the packages)": compared(
        whole.cpuMsPerJob,
        'ms',
        tenth.cpuMsPerJob,
      ),
      'whole: restart of the root at half time': figure(whole.restartMs / 1000, 's'),
      "whole: another member's small build, median": figure(median(whole.smallMs), 'ms'),
      "whole: another member's small build, 99th percentile": figure(
        quantile(whole.smallMs, 0.99),
        'ms',
      ),
      "whole: another member's small build, longest": figure(quantile(whole.smallMs, 1), 'ms'),
    }
  },
}
