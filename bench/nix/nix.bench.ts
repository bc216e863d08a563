/** Measures the cost of a Nix derivation on the mesh against local Nix, and a node's speed as a binary cache. */
import { randomBytes } from 'node:crypto'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { Pool, request } from 'undici'
import { lastJson, openCluster, run, type Daemon } from '../../scripts/cluster.ts'
import { startSmallMesh, Submitted } from '../../scripts/small-mesh.ts'
import { findDerivation, readDerivations } from '../../src/cli/nix-graph/read-derivations.ts'
import { mapLimited } from '../../src/io/async/map-limited.ts'
import { ReferenceScanner, CandidateHashSet } from '../../src/formats/nix-references.ts'
import { Nix } from '../../test/e2e/nix/nix.ts'
import { MESH_SERVE, PROGRAMS } from '../../test/support/programs.ts'
import { findNginx, startNginx } from '../support/nginx.ts'
import { connectionBytes } from '../support/processes.ts'
import { startDelayMs } from '../jobs/start-delay.ts'
import {
  compared,
  figure,
  isChosen,
  IS_SMALLEST,
  median,
  pairedMedianOf,
  quantile,
  sized,
  timed,
  type Context,
  type Subject,
} from '../subject.ts'

const ROUNDS = sized(3, 1)
const STORE_ROUNDS = sized(7, 1)
const DERIVATIONS = sized(100, 1)
const SLEEPING = sized(40, 1)
const SINGLES = sized(40, 1)
const READ = sized(50_000, 10)
const BIG_MIB = sized(256, 1)
const SMALL = sized(500, 1)
const HITS = sized(5_000, 4)
const HITS_AT_ONCE = 64
const SCANNED_MIB = sized(32, 1)

/** Derivations that do nothing, or sleep. */
const MANY = `{ n, tag, sleep }:
with import ./prelude.nix;
builtins.genList (i: mk "t-\${tag}-\${toString i}" { } "\${bb} sleep \${sleep}; echo \${toString i} > $out") n`
/** A package-like graph in which each derivation has a few dependencies. */
const GRAPH = `{ n }:
with import ./prelude.nix; let
  all = builtins.genList (i: mk "g-\${toString i}" {
    text = builtins.concatStringsSep " " (builtins.genList (j: "some words \${toString j}") 60);
    inputs = map (builtins.elemAt all) (builtins.filter (j: j >= 0 && j < i) [ (i / 2) (i - 7) (i - 100) ]);
  } "true") n;
in mk "all" { inherit all; } "true"`

export const subject: Subject = {
  name: 'nix',
  async run(context) {
    const nginx = await findNginx()
    const hasNix = (await run('/bin/sh', ['-c', 'nix-build --version'])).code === 0
    if (nginx === undefined || !hasNix) throw new Error('needs nginx and Nix (nix-bin)')
    return {
      ...(isChosen('builds') && (await building(context))),
      ...(!IS_SMALLEST && isChosen('remote store') && (await remoteStore(context))),
      ...(!IS_SMALLEST && isChosen('dispatch') && (await dispatching(context))),
      ...(isChosen('reading') && (await reading(context))),
      ...(isChosen('binary cache') && (await serving(nginx, context))),
      ...(isChosen('scanning') && scanning()),
    }
  },
}

async function building(context: Context) {
  const one = await costs(1, context)
  const two = IS_SMALLEST ? one : await costs(2, context)
  const medianOf = (rounds: typeof one, name: keyof (typeof one)[number]): number =>
    median(rounds.map((round) => round[name]))
  return {
    'mesh submit, each, one worker (peer: nix-store -r)': pairedMedianOf(
      one.map(({ submitMs, nixMs }) => compared(submitMs, 'ms', nixMs)),
    ),
    'mesh submit, each, two workers': figure(medianOf(two, 'submitMs'), 'ms'),
    'by mesh-serve, each': figure(medianOf(one, 'serveMs'), 'ms', 'by ssh-ng: 370-411 ms'),
    'sleeping 100 ms each, one worker / two workers': compared(
      medianOf(one, 'sleepingMs'),
      'ms',
      medianOf(two, 'sleepingMs'),
    ),
  }
}

/** Compares `--store ssh-ng://` with `mesh submit`, in alternating rounds. Both times include the evaluation. */
async function remoteStore({ signal, log }: Context) {
  await using cluster = await openCluster('mesh-bench', { signal, programs: PROGRAMS })
  const { dev } = await startSmallMesh(cluster, { workerCount: 1 })
  const nix = new Nix(cluster.directory)
  writeFileSync(join(nix.directory, 'many.nix'), MANY)
  const stores = [
    '--store',
    `ssh-ng://localhost?remote-program=${MESH_SERVE}`,
    '--eval-store',
    nix.root,
  ]
  const each = async (
    tag: string,
    build: (args: string[]) => Promise<{ readonly code: number; readonly stderr: string }>,
  ): Promise<number> =>
    (await timed(async () => {
      const { code, stderr } = await build(
        `many.nix --arg n ${DERIVATIONS} --argstr tag ${tag} --argstr sleep 0`.split(' '),
      )
      if (code !== 0) throw new Error(stderr)
    })) / DERIVATIONS
  const submitMs: number[] = []
  const storeMs: number[] = []
  for (let round = 0; round < STORE_ROUNDS; round++) {
    submitMs.push(
      await each(`a${round}`, async (args) => {
        const files = (await nix.lines('nix-instantiate', ...args)).map((path) => nix.root + path)
        return cluster.mesh(dev, [
          'submit',
          '--progress',
          'quiet',
          '-o',
          join(nix.directory, `r${round}`),
          ...files,
        ])
      }),
    )
    storeMs.push(
      await each(`b${round}`, (args) =>
        nix.run('nix-build', ['--no-out-link', ...stores, ...args], {
          MESH_SOCKET: dev.file.socket,
        }),
      ),
    )
  }
  log(JSON.stringify({ submitMs, storeMs }))
  return {
    'by --store ssh-ng, each (peer: mesh submit)': compared(
      median(storeMs),
      'ms',
      median(submitMs),
    ),
  }
}

/** Measures the milliseconds per derivation when many are submitted at once. Each round builds in every way. */
async function costs(workerCount: number, { signal, log }: Context) {
  await using cluster = await openCluster('mesh-bench', { signal, programs: PROGRAMS })
  const { dev } = await startSmallMesh(cluster, { workerCount })
  const nix = new Nix(cluster.directory)
  writeFileSync(join(nix.directory, 'many.nix'), MANY)
  let tag = 0
  const each = async (
    count: number,
    build: (
      paths: readonly string[],
    ) => Promise<{ readonly code: number; readonly stderr: string }>,
    sleep = '0',
  ): Promise<number> => {
    const args = `many.nix --arg n ${count} --argstr tag ${tag++} --argstr sleep ${sleep}`
    const paths = await nix.lines('nix-instantiate', ...args.split(' '))
    const tookMs = await timed(async () => {
      const { code, stderr } = await build(paths)
      if (code !== 0) throw new Error(stderr)
    })
    return tookMs / count
  }
  const submit = (paths: readonly string[]) =>
    cluster.mesh(dev, [
      ...['submit', '--progress', 'quiet', '-o', join(nix.directory, `r${tag}`)],
      ...paths.map((path) => nix.root + path),
    ])
  const builders = `ssh://localhost?remote-program=${MESH_SERVE} x86_64-linux,aarch64-linux - 100`
  const rounds = []
  while (rounds.length < ROUNDS)
    rounds.push({
      submitMs: await each(DERIVATIONS, submit),
      nixMs: await each(DERIVATIONS, (paths) => nix.run('nix-store', ['-r', ...paths])),
      sleepingMs: await each(SLEEPING, submit, '0.1'),
      serveMs: await each(DERIVATIONS, (paths) =>
        nix.run('nix-store', ['-r', '-j0', '--builders', builders, ...paths], {
          MESH_SOCKET: dev.file.socket,
        }),
      ),
    })
  log(`${workerCount} worker: ${JSON.stringify(rounds)}`)
  return rounds
}

/** Measures the root's traffic per build, and the delay from submission to start. */
async function dispatching({ signal }: Context) {
  await using cluster = await openCluster('mesh-bench', { signal, programs: PROGRAMS })
  const { dev, root } = await startSmallMesh(cluster)
  const nix = new Nix(cluster.directory)
  writeFileSync(join(nix.directory, 'many.nix'), MANY)
  const count = `${DERIVATIONS + SINGLES}`
  const given = ['--arg', 'n', count, '--argstr', 'tag', 'd', '--argstr', 'sleep', '0']
  const paths = await nix.lines('nix-instantiate', 'many.nix', ...given)
  const submit = async (some: readonly string[]): Promise<string> => {
    const files = some.map((path) => nix.root + path)
    const out = join(nix.directory, 'out')
    const answer = await cluster.mesh(dev, ['submit', '--json', '-o', out, ...files])
    return Submitted.parse(lastJson(answer)).request
  }
  const startMs: number[] = []
  for (const path of paths.splice(0, SINGLES)) {
    startMs.push(await startDelayMs(cluster, dev, await submit([path])))
  }
  const before = connectionBytes(root.pid)
  await submit(paths)
  return {
    'from submit to start, p50': figure(quantile(startMs, 0.5), 'ms'),
    'through the root, each': figure((connectionBytes(root.pid) - before) / DERIVATIONS, 'B'),
  }
}

/** Measures how fast derivations are read and their paths verified. */
async function reading({ signal }: Context) {
  await using cluster = await openCluster('mesh-bench', { signal, programs: PROGRAMS })
  const nix = new Nix(cluster.directory)
  writeFileSync(join(nix.directory, 'graph.nix'), GRAPH)
  const [path = ''] = await nix.lines('nix-instantiate', 'graph.nix', '--arg', 'n', `${READ}`)
  const samples: number[] = []
  for (let left = ROUNDS; left > 0; left--)
    samples.push(
      await timed(async () => void [...readDerivations([findDerivation(nix.root + path)])]),
    )
  return { 'derivations read and checked': figure(READ / (median(samples) / 1000), '/s') }
}

/** Compares one node as a binary cache with nginx serving the same files. */
async function serving(nginx: string, { signal }: Context) {
  await using cluster = await openCluster('mesh-bench', { signal, programs: PROGRAMS })
  const node = await cluster.start({ name: 'one', role: 'root,store' })
  const nix = new Nix(cluster.directory)
  writeFileSync(join(nix.directory, 'big'), randomBytes(BIG_MIB * 1024 * 1024))
  const small = Array.from({ length: SMALL }, (_, at) => {
    writeFileSync(join(nix.directory, `small-${at}`), `${at}`)
    return `small-${at}`
  })
  const paths = await nix.lines('nix-store', '--add', 'big', ...small)
  await copyToNode(nix, node, paths)
  const directory = join(cluster.directory, 'cache')
  await nix.lines('nix', 'copy', '--to', `file://${directory}?compression=none`, ...paths)
  const scratch = join(cluster.directory, 'nginx')
  await using server = await startNginx({ program: nginx, directory, scratch })
  const hashes = paths.map((path) => path.slice('/nix/store/'.length, '/nix/store/'.length + 32))
  const own = `${node.file.http}/nix`
  const [big = ''] = hashes
  return {
    'one object of 256 MiB (peer: nginx)': compared(
      await rate(own, big),
      'MiB/s',
      await rate(server.url, big),
    ),
    'objects asked for, 64 at once (peer: nginx)': compared(
      await hits(own, hashes),
      '/s',
      await hits(server.url, hashes),
    ),
  }
}

async function copyToNode(nix: Nix, node: Daemon, paths: readonly string[]): Promise<void> {
  const to = `ssh://localhost?remote-program=${MESH_SERVE}`
  const { code, stderr } = await nix.run('nix', ['copy', '--to', to, ...paths], {
    MESH_SOCKET: node.file.socket,
  })
  if (code !== 0) throw new Error(stderr)
}

/** Measures an archive's download rate with curl, in MiB/s. */
async function rate(url: string, hash: string): Promise<number> {
  const { body } = await request(`${url}/${hash}.narinfo`)
  const archive = /^URL: (.*\.nar)/m.exec(await body.text())?.[1] ?? ''
  const samples: number[] = []
  for (let left = ROUNDS; left > 0; left--)
    samples.push(
      await timed(async () => {
        const { code } = await run('curl', ['-sf', '-o', '/dev/null', `${url}/${archive}`])
        if (code !== 0) throw new Error(`${url} does not send the archive`)
      }),
    )
  return BIG_MIB / (median(samples) / 1000)
}

/** Measures narinfo responses per second. */
async function hits(url: string, hashes: readonly string[]): Promise<number> {
  const { origin, pathname } = new URL(url)
  const pool = new Pool(origin, { connections: HITS_AT_ONCE })
  const asked = Array.from({ length: HITS }, (_, at) => hashes[at % hashes.length] ?? '')
  const base = pathname === '/' ? '' : pathname
  const tookMs = await timed(() =>
    mapLimited(asked, HITS_AT_ONCE, async (hash) => {
      const { statusCode, body } = await pool.request({
        method: 'GET',
        path: `${base}/${hash}.narinfo`,
      })
      await body.dump()
      if (statusCode !== 200) throw new Error(`${url}: HTTP status ${statusCode}`)
    }),
  )
  await pool.close()
  return HITS / (tookMs / 1000)
}

/** Measures how fast outputs are scanned for references. */
function scanning() {
  const digits = '0123456789abcdfghijklmnpqrsvwxyz'
  const wanted = new CandidateHashSet(
    Array.from({ length: 300 }, () =>
      Array.from(randomBytes(32), (byte) => digits.charAt(byte & 31)).join(''),
    ),
  )
  const speed = (bytes: Buffer): number => {
    const scanner = new ReferenceScanner(wanted)
    const started = performance.now()
    for (let at = 0; at < bytes.byteLength; at += 65_536)
      scanner.update(bytes.subarray(at, at + 65_536))
    return bytes.byteLength / 1024 / 1024 / ((performance.now() - started) / 1000)
  }
  const random = randomBytes(SCANNED_MIB * 1024 * 1024)
  return {
    'search for references: programs': figure(speed(random), 'MiB/s'),
    'search for references: hex digits': figure(
      speed(Buffer.from(random.toString('hex'))),
      'MiB/s',
    ),
    'search for references: digests alone': figure(
      speed(Buffer.from(random.map((byte) => digits.charCodeAt(byte & 31)))),
      'MiB/s',
    ),
  }
}
