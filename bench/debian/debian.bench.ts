/**
 * examples/debian on 20 source packages, beside mmdebstrap and dpkg-buildpackage. The hosts are network namespaces at
 * 1 Gbit/s that join by the printed lines, and nginx is the mirror. Each case has new daemons. Needs root.
 */
import assert from 'node:assert/strict'
import {
  chmodSync,
  existsSync,
  mkdtempDisposableSync,
  readdirSync,
  readFileSync,
  statSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { z } from 'zod'
import { lastJson, openCluster, run } from '../../scripts/cluster.ts'
import { openLan, type Lan } from '../../scripts/lan.ts'
import { startSmallMesh, Submitted, type Host } from '../../scripts/small-mesh.ts'
import { JobView } from '../../src/wire/api/api.ts'
import { DEBIAN_MIRROR } from '../../test/support/needs.ts'
import { MESH, PROGRAMS } from '../../test/support/programs.ts'
import { findNginx, startNginx } from '../support/nginx.ts'
import { ownCpuSeconds } from '../support/processes.ts'
import {
  compared,
  figure,
  isChosen,
  timed,
  type Context,
  type Figures,
  type Subject,
} from '../subject.ts'

const CHECKOUT = join(import.meta.dirname, '../..')
const EXAMPLE = join(CHECKOUT, 'examples/debian')
const PEER = join(import.meta.dirname, 'debian-peer.sh')
/** The first three are a chain. dpkg needs libmd, so all others wait for it. liblockfile has a setgid program. */
const PACKAGES =
  'libmd libbsd signify-openbsd tinycdb dbskkd-cdb liblockfile bsdiff cowsay cpulimit ed figlet mbw ncompress nyancat pipebench rolldice sl sysvbanner tofrodos tree'
const PATCHES = join(CHECKOUT, 'test/fixtures/debian-patches')
const HOSTS = { root: 0, laptop: 1, mirror: 2, workers: [3, 4] }
/** Prints the generator's graph. Nearly all of its time is apt's. */
const GENERATE = `${process.execPath} --input-type=module -e "
  import { readGraphFile } from '${CHECKOUT}/src/cli/graph-file/read-graph-file.ts'
  console.log(JSON.stringify((await readGraphFile({ cwd: '${EXAMPLE}' }, 'graph.ts')).parsedFile.value))"`
const Generated = z.object({
  sources: z.record(z.string(), z.object({ urls: z.tuple([z.string()]) })),
  derivation: z.record(
    z.string(),
    z.object({ inputs: z.record(z.string(), z.object({ source: z.string().optional() })) }),
  ),
})

interface Site extends Context {
  readonly lan: Lan
  readonly directory: string
  /** Runs a script on the laptop, and returns its stdout. */
  readonly shell: (script: string, env?: Record<string, string>) => Promise<string>
}

const hostOf = (lan: Lan, at: number): Host => ({ within: lan.at(at), address: lan.address(at) })
const secondsOf = async (work: () => Promise<unknown>): Promise<number> =>
  (await timed(work)) / 1000

async function openMesh({ lan, shell, signal, log }: Site, stack: AsyncDisposableStack) {
  const cluster = stack.use(await openCluster('mesh-bench', { signal, programs: PROGRAMS }))
  const laptop = hostOf(lan, HOSTS.laptop)
  const { dev, workers } = await startSmallMesh(cluster, {
    hosts: {
      farm: hostOf(lan, HOSTS.root),
      developer: laptop,
      colleague: laptop,
      workers: HOSTS.workers.map((at) => hostOf(lan, at)),
    },
  })
  const mesh = (words: string, env = {}): Promise<string> =>
    shell(`${MESH} ${words}`, { MESH_SOCKET: dev.file.socket, ...env })
  return {
    workers,
    report: async (request = ''): Promise<void> =>
      log(await mesh(`report ${request} -o ${tmpdir()}/mesh-debian-${request}.html`)),
    submit: async (out: string, env = {}): Promise<Submitted> =>
      Submitted.parse(
        JSON.parse(
          await mesh(
            `submit ${EXAMPLE}/graph.ts -o ${out} --progress quiet --keep-going --json`,
            env,
          ),
        ),
      ),
    jobs: async (...args: readonly string[]): Promise<JobView[]> =>
      z.array(JobView).parse(lastJson(await cluster.mesh(dev, ['jobs', '--json', ...args]))),
  }
}

/** Installs and runs the packages of a result, and compares them with the peer's, which the case `clean` builds. */
async function check({ directory, shell, log }: Site, out: string): Promise<Figures> {
  const repository = join(directory, out, 'repository')
  await shell(`${PEER} install ${repository}`)
  if (!isChosen('clean')) return {}
  const names = readdirSync(join(directory, 'debs'))
  const different = names.filter(
    (name) =>
      !readFileSync(join(directory, 'debs', name)).equals(readFileSync(join(repository, name))),
  )
  for (const name of different) log(`${name} differs from the peer's`)
  return {
    [`${out}: binary packages with the peer's bytes`]: compared(
      names.length - different.length,
      '',
      names.length,
    ),
  }
}

async function measureTimes(site: Site): Promise<Figures> {
  const { lan, shell, directory } = site
  const peerSeconds = await secondsOf(() => shell(`${PEER} packages`))
  await using stack = new AsyncDisposableStack()
  const { workers, report, submit, jobs } = await openMesh(site, stack)
  const counters = (): number[] => [
    lan.sentBytes(HOSTS.mirror),
    lan.sentBytes(HOSTS.root),
    workers.reduce((sum, { pid }) => sum + ownCpuSeconds(pid), 0),
  ]
  const before = counters()
  const seconds = await secondsOf(() => submit('clean'))
  const [mirrorBytes = 0, rootBytes = 0, daemonSeconds = 0] = counters().map(
    (value, at) => value - (before[at] ?? 0),
  )
  const all = await jobs()
  await report(all[0]?.request)
  const startMs = Math.min(
    ...all.flatMap(({ attempts }) => attempts.map(({ startedAt }) => Date.parse(startedAt))),
  )
  const first =
    all.find(({ name }) => name === 'libmd')?.attempts[0] ?? assert.fail('libmd did not run')
  const enteredMs = Date.parse(first.startedAt) + (first.phases.fetch ?? 0)

  const again = await secondsOf(async () => assert.equal((await submit('clean')).jobs.built, 0))
  const aptSeconds = await secondsOf(() => shell(`${GENERATE} >graph.json`))
  const patched = await jobs((await submit('patched', { PATCHES })).request)
  assert.deepEqual(
    patched
      .filter(({ cached }) => !cached)
      .map(({ name }) => name)
      .toSorted(),
    ['dbskkd-cdb', 'repository', 'tinycdb'],
  )

  const { sources, derivation } = Generated.parse(
    JSON.parse(readFileSync(join(directory, 'graph.json'), 'utf8')),
  )
  const urlsOf = (name: string): Set<string> =>
    new Set(
      Object.values(derivation[name]?.inputs ?? {}).flatMap(
        ({ source = '' }) => sources[source]?.urls ?? [],
      ),
    )
  const essential = urlsOf('root_unpacked')
  const rootSeconds = await secondsOf(() =>
    shell(`${PEER} root`, {
      ESSENTIAL: [...essential].join(' '),
      OTHERS: [...urlsOf('root_debhelper').difference(essential)].join(' '),
    }),
  )
  const indexBytes = Number(
    await shell(`cat $(find ${DEBIAN_MIRROR}/dists/bookworm -type f) | wc -c`),
  )
  const distinctBytes = Object.values(sources).reduce(
    (sum, { urls: [url] }) =>
      sum + statSync(DEBIAN_MIRROR + decodeURIComponent(new URL(url).pathname)).size,
    indexBytes,
  )
  return {
    'clean: elapsed (peer: mmdebstrap and dpkg-buildpackage)': compared(seconds, 's', peerSeconds),
    "clean: CPU time of the workers' daemons": figure(daemonSeconds, 's'),
    'clean: until a build has entered its root (peer: curl, dpkg and chroot)': compared(
      (enteredMs - startMs) / 1000,
      's',
      rootSeconds,
    ),
    'clean: sent by the mirror, with packet headers (peer: distinct bytes)': compared(
      mirrorBytes / 2 ** 20,
      'MiB',
      distinctBytes / 2 ** 20,
    ),
    'clean: sent by the root': figure(rootBytes / 2 ** 20, 'MiB'),
    'clean: the same again (peer: apt alone)': compared(again, 's', aptSeconds),
  }
}

/** Kills the worker that builds the middle of the chain. */
async function buildWithKill(site: Site): Promise<void> {
  await using stack = new AsyncDisposableStack()
  const { workers, report, submit, jobs } = await openMesh(site, stack)
  const kill = async (): Promise<void> => {
    for (;;) {
      await delay(5_000)
      const [job] = await jobs('--name', 'libbsd', '--state', 'running')
      const worker = workers.find(({ name }) => name === job?.attempts[0]?.node)
      if (worker !== undefined) return worker.kill()
    }
  }
  await Promise.all([submit('killed'), kill()])
  const [job] = await jobs('--name', 'libbsd')
  await report(job?.request)
  assert.deepEqual(
    job?.attempts.map(({ state }) => state),
    ['lost', 'done'],
  )
}

export const subject: Subject = {
  name: 'debian',
  async run(context) {
    const program = (await findNginx()) ?? assert.fail('install nginx')
    if (!existsSync(join(DEBIAN_MIRROR, 'pool/main/t/tree')))
      throw new Error(`run scripts/debian-mirror.ts ${DEBIAN_MIRROR} ${PACKAGES}`)
    using top = mkdtempDisposableSync('/var/tmp/mesh-debian-')
    // apt reads files as a user of its own.
    chmodSync(top.path, 0o755)
    using lan = openLan({ hosts: 5, mbitPerS: 1000 })
    await using nginx = await startNginx({
      ...hostOf(lan, HOSTS.mirror),
      program,
      directory: DEBIAN_MIRROR,
      scratch: join(top.path, 'nginx'),
    })
    const shell: Site['shell'] = async (script, more = {}) => {
      const env = { MIRROR: nginx.url, PACKAGES, EXAMPLE, XDG_CACHE_HOME: top.path, ...more }
      const ended = await run(
        'env',
        [...lan.at(HOSTS.laptop), 'sh', '-ec', script],
        { cwd: top.path, env },
        context.signal,
      )
      if (ended.code !== 0)
        throw new Error(`${script} ended with ${ended.code}: ${ended.stderr}${ended.stdout}`)
      return ended.stdout
    }
    const site = { ...context, lan, shell, directory: top.path }
    const figures = {}
    if (isChosen('clean'))
      Object.assign(figures, await measureTimes(site), await check(site, 'clean'))
    if (isChosen('killed')) {
      await buildWithKill(site)
      Object.assign(figures, await check(site, 'killed'))
    }
    return figures
  },
}
