/** Compares a root on a three-member etcd with a root on Level. All share this machine's CPUs and disk. */
import { cp, mkdtemp, rm } from 'node:fs/promises'
import { join } from 'node:path'
import { run } from '../../scripts/cluster.ts'
import { submit } from '../../scripts/small-mesh.ts'
import { openJournal } from '../../src/node/coordinator/journal/journal.ts'
import { Status } from '../../src/wire/api/api.ts'
import { send } from '../../test/e2e/caches/cache-client.ts'
import { openMesh, until, type Daemon, type Mesh } from '../../test/e2e/meshes.ts'
import { SeveralRoots } from '../../test/e2e/roots/several-roots.ts'
import { electOn } from '../../test/node/state/elect.ts'
import { derivation, requestWire } from '../../test/scheduler/samples.ts'
import { startEtcd, type Etcd } from '../../test/support/etcd.ts'
import { grantsPerSecond } from '../scheduler/grants.bench.ts'
import { compared, figure, mean, median, timed, type Figure, type Subject } from '../subject.ts'

const ROUNDS = 3
const REQUESTS = 200
const WAITING = { requests: 20, jobs: 5_000 }

async function grants(directory: string, etcd: Etcd): Promise<Figure> {
  const [ours, theirs]: [number[], number[]] = [[], []]
  for (let round = 0; round < ROUNDS; round++) {
    const [one, other] = [
      await mkdtemp(join(directory, 'etcd-')),
      await mkdtemp(join(directory, 'level-')),
    ]
    await using root = await electOn(etcd.urls, `/grants-${round}`)
    ours.push(await grantsPerSecond(one, await root.state.openJournal()))
    theirs.push(
      await grantsPerSecond(other, await openJournal({ directory: join(other, 'journal') })),
    )
  }
  return compared(median(ours), '/s', median(theirs))
}

/** The jobs need a feature that no node has, so they wait. */
async function accept({ file }: Daemon, name: string, jobCount: number): Promise<void> {
  const jobs = Array.from({ length: jobCount }, (_, at) =>
    derivation(`d${at}`, { args: [`${name} ${at}`], features: ['absent'] }),
  )
  const { id, graph } = requestWire(name, jobs, { wanted: ['d0'] })
  const options = {
    socketPath: file.socket,
    method: 'PUT',
    headers: { 'content-type': 'application/json' },
  }
  const { status, body } = await send(
    `http://mesh/api/requests/${id}`,
    options,
    JSON.stringify({ graph, detach: true }),
  )
  if (status >= 300) throw new Error(String(body))
}

async function redisSeconds(mesh: Mesh, root: Daemon, round: number): Promise<number> {
  const names = ['w1', 'w2'].map((name) => `${name}-${round}`)
  const nodes = await Promise.all([
    mesh.start({ name: `dev-${round}`, role: 'client', parents: [root], isProcess: true }),
    ...names.map((name) =>
      mesh.start({ name, role: 'worker,store', cpus: 1, parents: [root], isProcess: true }),
    ),
  ])
  await mesh.desk(root).untilReady(...names)
  const directory = join(mesh.directory, 'build')
  await cp(join(mesh.directory, 'redis'), directory, { recursive: true, preserveTimestamps: true })
  const env = {
    REDIS: directory,
    MAKE_ARGUMENTS: `MALLOC=libc OPT=-O2 'CC=cc -Wa,--defsym,bench_round=${round}'`,
  }
  const { wallMs } = await submit(mesh, nodes[0], join(import.meta.dirname, '../redis/graph.ts'), {
    env,
  })
  await Promise.all([rm(directory, { recursive: true }), ...nodes.map((node) => node.stop())])
  return wallMs / 1000
}

export const subject: Subject = {
  name: 'etcd',
  whyNotSmall: 'it builds all of Redis four times, and waits for the lease of a lost root',
  async run({ log }) {
    await using mesh = await openMesh()
    const fetched = await run(join(import.meta.dirname, '../redis/fetch.sh'), [mesh.directory])
    if (fetched.code !== 0) throw new Error(`no sources of redis: ${fetched.stderr}`)
    const level = await mesh.start({ name: 'level', role: 'root', isProcess: true })
    await using etcd = await startEtcd(mesh.directory)
    const granted = await grants(mesh.directory, etcd)
    const roots = new SeveralRoots(mesh)
    const leader = await roots.start('r1', '--etcd', etcd.urls.join())
    const standby = await roots.add('r2')
    // The speed of shared cores drifts, which this order evens out.
    const redis: number[] = []
    for (const root of [level, leader, leader, level])
      redis.push(await redisSeconds(mesh, root, redis.length))
    log(`redis on Level, etcd, etcd and Level: ${redis.join(', ')} s`)

    const [ours, theirs]: [number[], number[]] = [[], []]
    for (let at = 0; at < REQUESTS; at++) {
      ours.push(await timed(() => accept(leader, `one ${at}`, 1)))
      theirs.push(await timed(() => accept(level, `one ${at}`, 1)))
    }
    log('submitting the waiting jobs')
    for (let at = 0; at < WAITING.requests; at++) await accept(leader, `many ${at}`, WAITING.jobs)
    const untilQueued = (root: Daemon) =>
      until('the queue', async () => {
        const totals = await mesh.desk(root).ask(Status.pick({ jobs: true }), '/api/totals')
        return (totals?.jobs.waiting ?? 0) >= WAITING.requests * WAITING.jobs || undefined
      })
    await untilQueued(leader)
    const takeOverMs = await timed(async () => {
      await roots.kill('r1')
      await untilQueued(standby)
    })
    return {
      'durable grants': granted,
      'accepting a request': compared(median(ours), 'ms', median(theirs)),
      'redis as a graph': compared(mean(redis.slice(1, 3)), 's', mean(redis.toSpliced(1, 2))),
      'take-over with 100,000 waiting jobs': figure(takeOverMs / 1000, 's'),
    }
  },
}
