/**
 * Measures a node as the binary cache of a closure of real files: downloads beside nginx's `proxy_cache`, and unpacking and
 * dumping beside the newest Nix. The sides of a round take turns to go first. `BENCH_ROUNDS` sets the number of rounds,
 * `BENCH_PROGRAMS` another `bin`, and `BENCH_PROFILES` a directory for the node's CPU profiles.
 */
import {
  copyFileSync,
  cpSync,
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  rmSync,
  statSync,
  writeFileSync,
} from 'node:fs'
import { dirname, join, relative, resolve } from 'node:path'
import { buildSync } from 'esbuild'
import { openCluster, run, type Cluster, type Daemon } from '../../scripts/cluster.ts'
import {
  nixHash,
  parseNarInfo,
  publicKeyFromSecret,
  type NarInfo,
} from '../../src/nix/caches/narinfo.ts'
import { hashPartOfPath } from '../../src/nix/encoding/store-path.ts'
import { bearerTokenPath } from '../../src/node/api/web/web-authenticator.ts'
import { COLLECTION, NEWER_NIX } from '../../test/support/needs.ts'
import { PROGRAMS } from '../../test/support/programs.ts'
import { findNginx, startNginx } from '../support/nginx.ts'
import { cpuSeconds, cpuSecondsBelow, peakResidentBytes } from '../support/processes.ts'
import {
  compared,
  figure,
  isChosen,
  median,
  pairedMediansOf,
  setting,
  sized,
  timed,
  type Figures,
  type Subject,
} from '../subject.ts'

const ROUNDS = setting('BENCH_ROUNDS', sized(3, 1))
const PROFILES = process.env['BENCH_PROFILES']
const SEED = join(COLLECTION, 'seed')
const FILE_COUNT = 12_500
const ADDED_FILE_BYTES_MAX = 16 * 1024
const REPEATS = sized(5, 1)
const PAUSE_TICK_MS = 20

interface Site {
  readonly cluster: Cluster
  readonly nginx: string
  readonly paths: readonly string[]
  /** A signed binary cache with zstd, and its public key. */
  readonly origin: string
  readonly key: string
}

interface Cost {
  readonly ms: number
  readonly cpuMs: number
}

export const subject: Subject = {
  name: 'nix-cache',
  async run({ signal, log }) {
    const nginx = await findNginx()
    if (nginx === undefined || !existsSync(SEED) || !existsSync(NEWER_NIX))
      throw new Error('needs nginx, scripts/newer-nix.sh and scripts/guix-collection.ts')
    const programs = process.env['BENCH_PROGRAMS'] ?? PROGRAMS
    await using cluster = await openCluster('mesh-bench', { signal, programs })
    const site = await prepare(cluster, nginx)
    const rounds: Figures[] = []
    for (let round = 0; round < ROUNDS; round++) {
      const isMeshFirst = round % 2 === 0
      rounds.push({
        ...(isChosen('upstream') && (await passingThrough(site, isMeshFirst))),
        ...(isChosen('unpacking') && (await unpacking(site, isMeshFirst))),
        ...(isChosen('uploaded') && (await uploaded(site, isMeshFirst))),
      })
      log(JSON.stringify(rounds.at(-1)))
    }
    return pairedMediansOf(rounds)
  },
}

async function succeed(program: string, args: readonly string[], env = {}): Promise<string> {
  const { code, stdout, stderr } = await run(program, args, { env })
  if (code !== 0) throw new Error(`${program} ended with ${code}: ${stderr}`)
  return stdout
}

/** Runs a shell command with the newest Nix, on the store `store` and without remembered narinfos. */
function withNix(
  { directory }: Cluster,
  store: string,
  script: string,
  ...args: readonly string[]
): Promise<string> {
  rmSync(join(directory, '.cache'), { recursive: true, force: true })
  return succeed('/bin/sh', ['-ec', script, 'sh', ...args], {
    PATH: `${NEWER_NIX}:${process.env['PATH']}`,
    HOME: directory,
    NIX_REMOTE: `local?root=${join(directory, store)}`,
    NIX_CONFIG: `experimental-features = nix-command\nsubstituters =\nbuild-users-group =\nnetrc-file = ${directory}/netrc`,
  })
}

/** Follows no links, and skips hidden names such as `node_modules/.cache`. */
const filesIn = (directory: string): string[] =>
  readdirSync(directory, { withFileTypes: true })
    .filter(({ name }) => !name.startsWith('.'))
    .flatMap((entry) => {
      const path = join(directory, entry.name)
      return entry.isDirectory() ? filesIn(path) : entry.isFile() ? [path] : []
    })

/** The closure has the directories of the collections' seed, and small files of mesh's dependencies up to `FILE_COUNT`. */
async function prepare(cluster: Cluster, nginx: string): Promise<Site> {
  const { directory } = cluster
  const sources = join(directory, 'sources')
  for (const top of sized(readdirSync(SEED), []))
    for (const name of ['lib', 'share'].includes(top) ? readdirSync(join(SEED, top)) : [''])
      cpSync(join(SEED, top, name), join(sources, `${top}-${name}`), {
        recursive: true,
        verbatimSymlinks: true,
      })
  const modules = join(import.meta.dirname, '../../node_modules/')
  const small = filesIn(modules)
    .toSorted()
    .filter((file) => statSync(file).size <= ADDED_FILE_BYTES_MAX)
  for (const file of small.slice(0, sized(FILE_COUNT - filesIn(SEED).length, 10))) {
    const copy = join(sources, 'modules', relative(modules, file))
    mkdirSync(dirname(copy), { recursive: true })
    copyFileSync(file, copy)
  }
  const nix = (script: string, ...args: readonly string[]) =>
    withNix(cluster, 'store', script, ...args)
  const paths = (await nix('nix-store --add "$1"/*', sources)).trim().split('\n')
  rmSync(sources, { recursive: true })
  const secret = await nix('nix key generate-secret --key-name bench-1 | tee ~/secret')
  const origin = join(directory, 'origin')
  await nix(
    'nix copy --to "$@"',
    `file://${origin}?compression=zstd&secret-key=${directory}/secret`,
    ...paths,
  )
  const entryPoints = [join(import.meta.dirname, '../support/pause-probe.ts')]
  buildSync({ entryPoints, outfile: join(directory, 'probe.cjs'), bundle: true, platform: 'node' })
  return { cluster, nginx, paths, origin, key: publicKeyFromSecret(secret) }
}

function startNode({ cluster, key }: Site, upstream?: string): Promise<Daemon> {
  const { directory } = cluster
  const profiling = PROFILES === undefined ? '' : `--cpu-prof --cpu-prof-dir=${resolve(PROFILES)}`
  return cluster.start({
    name: 'node',
    role: 'root,store',
    args: upstream === undefined ? [] : ['--upstream', upstream, '--upstream-key', key],
    within: [
      ...['env', `BENCH_PAUSES=${directory}/pauses`, `BENCH_PAUSE_TICK_MS=${PAUSE_TICK_MS}`],
      `NODE_OPTIONS=--require=${directory}/probe.cjs ${profiling}`,
    ],
  })
}

async function removeNode(node: Daemon): Promise<void> {
  await node.stop()
  rmSync(node.directory, { recursive: true })
}

/** Returns a function that reports the most CPU time that the main thread has used in one turn since, and the peak memory. */
function watch({ cluster }: Site, node: Daemon): (name: string) => Figures {
  const file = join(cluster.directory, 'pauses')
  writeFileSync(file, '')
  return (name) => {
    const pauses = readFileSync(file, 'utf8').split('\n')
    const longestMs = Math.max(...pauses.map((line) => Number(line.split(' ')[2] ?? 0)))
    return {
      [`${name}: longest pause of the main thread`]: figure(longestMs, 'ms'),
      [`${name}: peak memory`]: figure(peakResidentBytes(node.pid) / 2 ** 20, 'MiB'),
    }
  }
}

/** `pid` is a server. Without it, the CPU time is that of the programs that `work` runs. */
async function costOf(pid: number | undefined, work: () => Promise<unknown>): Promise<Cost> {
  const seconds = (): number => (pid ? cpuSeconds([pid]) : cpuSecondsBelow(process.pid).ended)
  const before = seconds()
  const ms = await timed(work)
  return { ms, cpuMs: (seconds() - before) * 1000 }
}

async function inTurn<T>(
  isMeshFirst: boolean,
  mesh: () => Promise<T>,
  peer: () => Promise<T>,
): Promise<[T, T]> {
  const early = isMeshFirst ? undefined : await peer()
  return [await mesh(), early ?? (await peer())]
}

const rows = (name: string, [mesh, peer]: readonly [Cost, Cost]): Figures => ({
  [name]: compared(mesh.ms, 'ms', peer.ms),
  [`${name}, CPU time`]: compared(mesh.cpuMs, 'ms', peer.cpuMs),
})

async function narInfosAt({ paths }: Site, cache: string): Promise<NarInfo[]> {
  const urls = paths.map((path) => `${cache}/${hashPartOfPath(path)}.narinfo`)
  const texts = (await succeed('curl', ['-sSf', '--fail-early', ...urls])).split(
    /^(?=StorePath: )/m,
  )
  return texts.flatMap((text) => parseNarInfo(text) ?? [])
}

/** Returns the number of bytes. */
async function curl(urls: readonly string[], ...options: readonly string[]): Promise<number> {
  const args = urls.flatMap((url) => ['-o', '/dev/null', url])
  const sizes = await succeed('curl', [
    '-sSf',
    '--fail-early',
    '-w',
    '%{size_download} ',
    ...options,
    ...args,
  ])
  return sizes.split(' ').reduce((sum, size) => sum + Number(size), 0)
}

/** Downloads all narinfos and then all archives, each over one connection. */
const download = (site: Site, pid: number, cache: string): Promise<Cost> =>
  costOf(pid, async () => {
    const infos = await narInfosAt(site, cache)
    const promised = infos.reduce((sum, { file, nar }) => sum + (file ?? nar).sizeBytes, 0)
    const sent = await curl(infos.map(({ url }) => `${cache}/${url}`))
    if (infos.length !== site.paths.length || sent !== promised)
      throw new Error(`${cache} sent ${sent} of ${promised} bytes, for ${infos.length} paths`)
  })

/** The CPU time is a mean, since the kernel counts it in steps of 10 ms. */
async function repeated(work: () => Promise<Cost>): Promise<Cost> {
  const costs: Cost[] = []
  while (costs.length < REPEATS) costs.push(await work())
  const cpuMs = costs.reduce((sum, cost) => sum + cost.cpuMs, 0) / REPEATS
  return { ms: median(costs.map(({ ms }) => ms)), cpuMs }
}

async function openNginx(
  { cluster, nginx }: Site,
  name: string,
  served: { readonly directory: string; readonly upstream?: string },
) {
  const scratch = join(cluster.directory, name)
  const server = await startNginx({ program: nginx, scratch, ...served })
  return { ...server, pid: Number(readFileSync(join(scratch, 'nginx.pid'), 'utf8')) }
}

const plainUrlsOf = (node: Daemon, infos: readonly NarInfo[]): string[] =>
  infos.map(
    ({ path, nar }) => `${node.file.http}/nix/nar/${hashPartOfPath(path)}-${nixHash(nar)}.nar`,
  )

async function passingThrough(site: Site, isMeshFirst: boolean): Promise<Figures> {
  const origin = await openNginx(site, 'origin-server', { directory: site.origin })
  const cached = {
    directory: join(site.cluster.directory, 'proxied'),
    upstream: new URL(origin.url).host,
  }
  await using stack = new AsyncDisposableStack()
  stack.use(origin)
  let proxy = stack.use(await openNginx(site, 'proxy', cached))
  let node = await startNode(site, origin.url)
  const mesh = () => download(site, node.pid, `${node.file.http}/nix`)
  const peer = () => download(site, proxy.pid, proxy.url)
  const watched = watch(site, node)
  const figures = {
    ...rows('from an upstream, first (peer: proxy_cache)', await inTurn(isMeshFirst, mesh, peer)),
    ...rows(
      'from an upstream, again (peer: proxy_cache)',
      await inTurn(
        isMeshFirst,
        () => repeated(mesh),
        () => repeated(peer),
      ),
    ),
    ...watched('from an upstream'),
  }
  await node.stop()
  await proxy[Symbol.asyncDispose]()
  await origin[Symbol.asyncDispose]()
  proxy = stack.use(await openNginx(site, 'proxy', cached))
  node = await startNode(site, origin.url)
  const restarted = await inTurn(isMeshFirst, mesh, peer)
  await removeNode(node)
  rmSync(cached.directory, { recursive: true })
  return { ...figures, ...rows('from an upstream, after a restart (peer: proxy_cache)', restarted) }
}

/** A request for the node's own archive makes it unpack the upstream's, and HEAD does no more than that. */
async function unpacking(site: Site, isMeshFirst: boolean): Promise<Figures> {
  const { cluster, paths, key } = site
  await using origin = await openNginx(site, 'origin-server', { directory: site.origin })
  const node = await startNode(site, origin.url)
  const urls = plainUrlsOf(node, await narInfosAt(site, origin.url)).map((url) => `${url}.zst`)
  const watched = watch(site, node)
  const script = 'nix copy --trusted-public-keys "$1" --from "$2" $3'
  const [mesh, nix] = await inTurn(
    isMeshFirst,
    () => costOf(node.pid, () => curl(urls, '--head')),
    () =>
      costOf(undefined, () => withNix(cluster, 'copy', script, key, origin.url, paths.join(' '))),
  )
  const name = `unpacking a closure of ${FILE_COUNT} files`
  const figures = {
    [`${name}, CPU time (peer: Nix)`]: compared(mesh.cpuMs, 'ms', nix.cpuMs),
    ...watched(name),
  }
  await removeNode(node)
  await withNix(cluster, 'copy', 'chmod -R u+w ~/copy; rm -r ~/copy')
  return figures
}

/** The node has the files, and compresses them itself. nginx serves the same closure from a directory. */
async function uploaded(site: Site, isMeshFirst: boolean): Promise<Figures> {
  const { cluster, paths } = site
  await using server = await openNginx(site, 'origin-server', { directory: site.origin })
  let node = await startNode(site)
  const password = readFileSync(bearerTokenPath(node.directory), 'latin1')
  writeFileSync(
    join(cluster.directory, 'netrc'),
    `machine 127.0.0.1 login mesh password ${password}`,
  )
  const watched = watch(site, node)
  const nix = (script: string, ...args: readonly string[]) =>
    withNix(cluster, 'store', script, ...args)
  const copy = await costOf(node.pid, () =>
    nix('nix copy --to "$@"', `${node.file.http}/nix?compression=zstd`, ...paths),
  )
  const plain = plainUrlsOf(node, await narInfosAt(site, server.url))
  const [assembled, dumped] = await inTurn(
    isMeshFirst,
    () => costOf(node.pid, () => curl(plain)),
    () =>
      costOf(undefined, () =>
        nix('for path; do nix-store --dump ~/store$path; done >/dev/null', ...paths),
      ),
  )
  const mesh = () => download(site, node.pid, `${node.file.http}/nix`)
  const peer = () => download(site, server.pid, server.url)
  const figures = {
    'nix copy --to, CPU time of the node': figure(copy.cpuMs, 'ms'),
    'uploaded, uncompressed, CPU time (peer: nix-store --dump)': compared(
      assembled.cpuMs,
      'ms',
      dumped.cpuMs,
    ),
    ...rows('uploaded, first (peer: nginx)', await inTurn(isMeshFirst, mesh, peer)),
    ...rows(
      'uploaded, again (peer: nginx)',
      await inTurn(
        isMeshFirst,
        () => repeated(mesh),
        () => repeated(peer),
      ),
    ),
    ...watched('uploaded'),
  }
  await node.stop()
  node = await startNode(site)
  const restarted = await inTurn(isMeshFirst, mesh, peer)
  await removeNode(node)
  return { ...figures, ...rows('uploaded, after a restart (peer: nginx)', restarted) }
}
