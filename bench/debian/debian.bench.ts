/**
 * examples/debian on small source packages that a seed draws, beside mmdebstrap and dpkg-buildpackage. The hosts are
 * network namespaces at 1 Gbit/s that join by the printed lines, and nginx serves a copy of this machine's mirror. Each
 * case has new daemons. Needs root.
 */
import assert from 'node:assert/strict'
import { chmodSync, mkdirSync, mkdtempDisposableSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { z } from 'zod'
import { openCluster, run } from '../../scripts/cluster.ts'
import { openLan, type Lan } from '../../scripts/lan.ts'
import { startSmallMesh, type Host } from '../../scripts/small-mesh.ts'
import { DEBIAN_MIRROR } from '../../test/support/needs.ts'
import { MESH, PROGRAMS } from '../../test/support/programs.ts'
import { findNginx, startNginx } from '../support/nginx.ts'
import {
  compared,
  figure,
  isChosen,
  timed,
  type Context,
  type Figures,
  type Subject,
} from '../subject.ts'
import { Apt, machineMirror } from '../../examples/debian/apt.ts'
import { draw, sourcePackages } from './draw.ts'

const CHECKOUT = join(import.meta.dirname, '../..')
const EXAMPLE = join(CHECKOUT, 'examples/debian')
const PEER = join(import.meta.dirname, 'debian-peer.sh')
const CASES = {
  // A patch breaks the first package. The peer builds only the others that failed.
  fifty: { seed: 85, count: 50, isBroken: true },
  twenty: { seed: 2027, count: 20, isBroken: false },
}
/** A small package has at most this much source, and needs at most this many packages beyond the root. */
const SMALL = { sourceBytes: 256 * 1024, dependencyCount: 100 }
const HOSTS = { root: 0, laptop: 1, mirror: 2, workers: [3, 4] }

const COPY_MIRROR = join(CHECKOUT, 'scripts/debian-mirror.ts')
const Ended = z.object({
  failures: z.array(z.object({ name: z.string() })),
  cancelled: z.array(z.string()).optional(),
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

/** Draws small packages until `count` of them have all their files on the mirror. Returns the others as `lacking`. */
async function drawSmall(
  seed: number,
  count: number,
): Promise<{ names: string[]; lacking: string[] }> {
  const small = sourcePackages().filter(({ sizeBytes }) => sizeBytes <= SMALL.sourceBytes)
  const drawn = draw(
    small.map(({ name }) => name),
    seed,
    8 * count,
  )
  const apt = new Apt([`${machineMirror('Debian')} bookworm main`])
  apt.update()
  const { sources } = apt.resolve(drawn)
  const isThere = async (url = ''): Promise<boolean> =>
    (
      await run(
        'curl',
        ['-fsSL', '--retry', '2', '-o', '/dev/null', url.replaceAll('+', '%2b')],
        {},
      )
    ).code === 0
  const names: string[] = []
  const lacking: string[] = []
  for (const name of drawn) {
    const { files = [], packages = [] } = sources[name] ?? {}
    if (names.length === count || packages.length > SMALL.dependencyCount) continue
    const found = await Promise.all(files.map(({ url }) => isThere(url)))
    ;(found.every(Boolean) ? names : lacking).push(name)
  }
  return { names, lacking }
}

async function measure(
  site: Site,
  name: string,
  { seed, count, isBroken }: (typeof CASES)['fifty'],
): Promise<Figures> {
  const { lan, shell, signal, log } = site
  const { names, lacking } = await drawSmall(seed, count)
  log(`${name}: ${names.join(' ')}; the mirror lacks ${lacking.join(' ')}`)
  const copied = await run(process.execPath, [COPY_MIRROR, DEBIAN_MIRROR, ...names], {}, signal)
  assert.equal(copied.code, 0, copied.stderr)
  const directory = join(site.directory, name)
  const broken = isBroken ? names.slice(0, 1) : []
  mkdirSync(join(directory, 'patches'), { recursive: true })
  for (const one of broken)
    writeFileSync(
      join(directory, `patches/${one}.patch`),
      '--- a/debian/rules\n+++ b/debian/rules\n@@ -1,0 +2 @@\n+$(error broken on purpose)\n',
    )

  await using cluster = await openCluster('mesh-bench', { signal, programs: PROGRAMS })
  const laptop = hostOf(lan, HOSTS.laptop)
  const workers = HOSTS.workers.map((at) => hostOf(lan, at))
  const hosts = { farm: hostOf(lan, HOSTS.root), developer: laptop, colleague: laptop, workers }
  const { dev } = await startSmallMesh(cluster, { hosts })
  const env = {
    MESH_SOCKET: dev.file.socket,
    PACKAGES: names.join(' '),
    PATCHES: 'patches',
    UPDATES: 'no',
  }
  const progress = join(tmpdir(), `mesh-debian-${name}.log`)
  const submit = `cd ${name}; ${MESH} submit ${EXAMPLE}/graph.ts --keep-going --json 2>${progress} || true`
  let result = ''
  const seconds = await secondsOf(async () => (result = await shell(submit, env)))
  const { failures, cancelled = [] } = Ended.parse(JSON.parse(result))
  const failed = [...failures.map((failure) => failure.name), ...cancelled].filter(
    (one) => names.includes(one) && !broken.includes(one),
  )
  log(`${name}: mesh did not build ${failed.join(' ') || 'the broken ones'}; see ${progress}`)
  assert(broken.every((one) => failures.some((failure) => failure.name === one)))

  const ofPeer = isBroken ? failed : names
  let printed = ''
  const peerSeconds = await secondsOf(async () => {
    if (ofPeer.length > 0)
      printed = await shell(`cd ${name}; ${PEER}`, { PACKAGES: ofPeer.join(' ') })
  })
  const peerFailed = printed.match(/\S+/g) ?? []
  log(`${name}: the peer did not build ${peerFailed.join(' ') || 'the broken ones'}`)
  const tried = count - broken.length
  const figures = {
    [`${name}: drawn, but not on the mirror`]: figure(lacking.length, ''),
    [`${name}: packages that build (peer: a plain chroot)`]: compared(
      tried - failed.length,
      '',
      tried - peerFailed.length,
    ),
  }
  return isBroken
    ? figures
    : {
        ...figures,
        [`${name}: elapsed (peer: mmdebstrap and dpkg-buildpackage)`]: compared(
          seconds,
          's',
          peerSeconds,
        ),
      }
}

export const subject: Subject = {
  name: 'debian',
  whyNotSmall: 'it bootstraps Debian for each case',
  async run(context) {
    const program = (await findNginx()) ?? assert.fail('install nginx')
    mkdirSync(DEBIAN_MIRROR, { recursive: true })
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
      const env = { MIRROR: nginx.url, XDG_CACHE_HOME: top.path, ...more }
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
    for (const [name, options] of Object.entries(CASES))
      if (isChosen(name)) Object.assign(figures, await measure(site, name, options))
    return figures
  },
}
