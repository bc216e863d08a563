/**
 * Measures sandbox overhead: a no-op build on each executor against comparable tools, builds with many inputs against
 * bubblewrap, and materializing 10,000 files against `cp -al`. Runs are interleaved, so that machine load affects all
 * equally.
 */
import { spawn } from 'node:child_process'
import { chmod, mkdir, mkdtemp, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { pino } from 'pino'
import { systemClock } from '../../src/base/clock.ts'
import { openExecutor } from '../../src/worker/executor/open-executor.ts'
import type { BuildInput, BuildSpec, Executor } from '../../src/worker/executor/executor.ts'
import { openMaterializedTrees } from '../../src/worker/inputs/materialized.ts'
import { systemOfKernel } from '../../src/worker/probe/systems.ts'
import {
  PROBE_ELF_TARGETS,
  generateProbeElf,
  PROBE_SUCCESS_EXIT_CODE,
} from '../../src/worker/probe/trial-program.ts'
import { findTool } from '../../src/io/fs/tool-path.ts'
import { hashingSink, ingest } from '../../src/files/ingest.ts'
import { openFileWorkers } from '../../src/files/threads/file-workers.ts'
import { removeTree } from '../../src/files/threads/remove-job.ts'
import { openFsBlobStore } from '../../src/store/fs-blob-store.ts'
import {
  compared,
  figure,
  median,
  sized,
  timed,
  type Context,
  type Figure,
  type Subject,
} from '../subject.ts'

const ROUNDS = sized(40, 1)
const INPUT_COUNTS = sized([50, 300, 1500], [5])
const INPUT_ROUNDS = sized(5, 1)
const FILES = sized(10_000, 10)
const DIRECTORIES = sized(100, 2)
const NIX_DERIVATIONS = sized(40, 1)

/** Runs a program to its end; throws unless it exits with `code`. */
async function runToEnd(program: string, args: readonly string[], code = 0): Promise<void> {
  const child = spawn(program, args, { stdio: 'ignore' })
  const exit = await new Promise((resolve, reject) =>
    child.once('error', reject).once('close', resolve),
  )
  if (exit !== code) throw new Error(`${program} ${args.join(' ')} ended with ${String(exit)}`)
}

class Bench {
  readonly #executor: Executor
  readonly #directory: string
  #count = 0

  constructor(executor: Executor, directory: string) {
    this.#executor = executor
    this.#directory = directory
  }

  /** Runs one build and returns its wall time in milliseconds. */
  async build(more: Partial<BuildSpec>, code = 0): Promise<number> {
    const attempt = `a-${this.#count++}`
    const directory = join(this.#directory, attempt)
    await mkdir(directory, { mode: 0o711 })
    const started = performance.now()
    const { end } = await this.#executor.start({
      attempt,
      isolation: 'namespace',
      directory,
      argv: ['/bin/true'],
      env: { PATH: '/usr/bin:/bin' },
      cwd: '/build/work',
      inputs: [],
      network: false,
      limits: { timeoutMs: 60_000, maxSilentMs: 60_000, maxLogBytes: 1024 * 1024 },
      ...more,
    }).outcome
    const wallMs = performance.now() - started
    if (end.kind !== 'exited' || end.code !== code) throw new Error(JSON.stringify(end))
    await removeTree(directory)
    return wallMs
  }
}

/** Runs the alternatives interleaved, and returns the median time of each. */
async function inTurns(
  ways: Readonly<Record<string, () => Promise<number>>>,
  rounds: number,
): Promise<Record<string, number>> {
  const samples = Object.entries(ways).map(([name, way]) => ({ name, way, taken: [] as number[] }))
  for (let round = -1; round < rounds; round++)
    for (const { way, taken } of samples) {
      const ms = await way()
      // Discard the warm-up round.
      if (round >= 0) taken.push(ms)
    }
  return Object.fromEntries(samples.map(({ name, taken }) => [name, median(taken)]))
}

async function trivial(
  bench: Bench,
  executor: Executor,
  directory: string,
): Promise<Record<string, Figure>> {
  const bwrap = findTool('bwrap')
  const unshare = findTool('unshare')
  const kind = PROBE_ELF_TARGETS.get(systemOfKernel())
  const layer = join(directory, 'layer')
  await mkdir(layer, { mode: 0o755 })
  if (kind !== undefined)
    await writeFile(join(layer, 'true'), generateProbeElf(kind), { mode: 0o755 })
  const hasImages = executor.sandbox.imageProblem === undefined && kind !== undefined
  const ways: Record<string, () => Promise<number>> = {
    host: () => bench.build({ isolation: 'host' }),
    spawn: () => timed(() => runToEnd('/bin/true', [])),
  }
  if (executor.sandbox.method !== 'none') ways['namespace'] = () => bench.build({})
  if (hasImages)
    ways['image'] = () =>
      bench.build(
        { isolation: 'image', image: { layers: [layer] }, argv: ['/true'] },
        PROBE_SUCCESS_EXIT_CODE,
      )
  if (bwrap !== undefined)
    ways['bwrap'] = () =>
      timed(() =>
        runToEnd(bwrap, [
          '--ro-bind',
          '/',
          '/',
          '--proc',
          '/proc',
          '--dev',
          '/dev',
          '--unshare-all',
          '--die-with-parent',
          '/bin/true',
        ]),
      )
  if (unshare !== undefined)
    ways['unshare'] = () =>
      timed(() => runToEnd(unshare, ['-Urmpfni', '--mount-proc', '/bin/true']))
  const took = await inTurns(ways, ROUNDS)
  const {
    host = 0,
    spawn: spawned = 0,
    namespace,
    image,
    bwrap: byBwrap,
    unshare: byUnshare,
  } = took
  return {
    'a build that does nothing, host (peer: spawn)': compared(host, 'ms', spawned),
    ...(namespace === undefined
      ? {}
      : {
          'namespace (peer: bwrap)': versus(namespace, byBwrap),
          'namespace, more than host': figure(namespace - host, 'ms', 'aim: 15 ms'),
          'namespace (peer: unshare)': versus(namespace, byUnshare),
        }),
    ...(image === undefined ? {} : { image: versus(image, namespace) }),
  }
}

const versus = (ms: number, peer: number | undefined): Figure =>
  peer === undefined ? figure(ms, 'ms', 'not installed') : compared(ms, 'ms', peer)

/** Milliseconds per derivation of nix-build with its sandbox; undefined where there is no Nix. */
async function byNix(directory: string, log: Context['log']): Promise<number | undefined> {
  const nix = findTool('nix-build')
  const busybox = findTool('busybox')
  if (nix === undefined || busybox === undefined) {
    log('nix-build or busybox is not installed: no figure of it')
    return undefined
  }
  const file = join(directory, 'many.nix')
  const root = join(directory, 'bb/bin')
  await mkdir(root, { recursive: true })
  await runToEnd('cp', [busybox, join(root, 'busybox')])
  await writeFile(
    file,
    `{ tag }: let bb = builtins.path { path = ${join(directory, 'bb')}; name = "bb"; };
in builtins.genList (n: derivation { name = "t\${toString n}"; system = builtins.currentSystem;
  builder = "\${bb}/bin/busybox"; args = [ "sh" "-c" "echo \${tag} > $out" ]; }) ${NIX_DERIVATIONS}\n`,
  )
  const env = {
    ...process.env,
    NIX_CONFIG: 'substitute = false\nsubstituters =\nsandbox = true\nrequire-sigs = false\n',
  }
  const build = (tag: string): Promise<number> =>
    timed(async () => {
      const child = spawn(nix, ['--no-out-link', '-j1', file, '--argstr', 'tag', tag], {
        stdio: 'ignore',
        env,
      })
      const code = await new Promise((resolve) => child.once('close', resolve))
      if (code !== 0) throw new Error(`nix-build ended with ${String(code)}`)
    })
  await build(`warm-${process.pid}`)
  return (await build(`timed-${process.pid}-${Date.now()}`)) / NIX_DERIVATIONS
}

async function manyInputs(bench: Bench, directory: string): Promise<Record<string, Figure>> {
  const bwrap = findTool('bwrap')
  const figures: Record<string, Figure> = {}
  for (const count of INPUT_COUNTS) {
    const inputs: BuildInput[] = []
    const args = [
      '--ro-bind',
      '/usr',
      '/usr',
      '--symlink',
      'usr/bin',
      '/bin',
      '--symlink',
      'usr/lib',
      '/lib',
      '--symlink',
      'usr/lib64',
      '/lib64',
      '--unshare-all',
    ]
    for (let at = 0; at < count; at++) {
      const hostPath = join(directory, `input-${count}-${at}`)
      await writeFile(hostPath, 'x')
      inputs.push({ path: `/build/in/i${at}`, source: { kind: 'file', hostPath } })
      args.push('--ro-bind', hostPath, `/build/in/i${at}`)
    }
    const ways: Record<string, () => Promise<number>> = { mesh: () => bench.build({ inputs }) }
    if (bwrap !== undefined)
      ways['bwrap'] = () => timed(() => runToEnd(bwrap, [...args, '/bin/true']))
    const { mesh = 0, bwrap: byBwrap } = await inTurns(ways, INPUT_ROUNDS)
    figures[`${count} inputs, whole build (peer: bwrap)`] = versus(mesh, byBwrap)
  }
  return figures
}

async function materialise(directory: string): Promise<Record<string, Figure>> {
  const source = join(directory, 'source')
  for (let at = 0; at < DIRECTORIES; at++) {
    await mkdir(join(source, `d${at}`), { recursive: true })
    for (let file = 0; file < FILES / DIRECTORIES; file++)
      await writeFile(join(source, `d${at}/f${file}`), `${at} ${file} ${process.pid}`)
  }
  const log = pino({ level: 'silent' })
  await using stack = new AsyncDisposableStack()
  const workers = stack.use(openFileWorkers({ clock: systemClock(), log }))
  const store = stack.use(
    await openFsBlobStore(
      { clock: systemClock(), log, workers },
      { directory: join(directory, 'store') },
    ),
  )
  const entry = await ingest(
    hashingSink(async ({ ref, open }) => void (await store.put(open(), ref))),
    source,
  )
  if (entry.kind !== 'dir') throw new Error('the source is no directory')
  let round = 0
  const { mesh = 0, cp = 0 } = await inTurns(
    {
      async mesh() {
        const trees = await openMaterializedTrees(
          { clock: systemClock(), store, log, workers },
          { directory: join(directory, `trees-${round++}`) },
        )
        const ms = await timed(async () => (await trees.acquire(entry)).release())
        await trees[Symbol.asyncDispose]()
        return ms
      },
      cp: () => timed(() => runToEnd('cp', ['-al', source, join(directory, `copy-${round}`)])),
    },
    3,
  )
  return { '10,000 files laid out (peer: cp -al)': compared(mesh, 'ms', cp) }
}

export const subject: Subject = {
  name: 'executors',
  async run({ log }: Context) {
    const directory = await mkdtemp(join(tmpdir(), 'mesh-bench-'))
    await chmod(directory, 0o755)
    try {
      await mkdir(join(directory, 'data'))
      const executor = await openExecutor(
        { clock: systemClock(), log: { info() {}, warn() {} } },
        { directory: join(directory, 'data') },
      )
      await using stack = new AsyncDisposableStack()
      stack.use(executor)
      for (const reason of executor.sandbox.reasons) log(reason)
      const bench = new Bench(executor, directory)
      const done = await trivial(bench, executor, directory)
      const nix = await byNix(directory, log)
      const ownMs = done['namespace (peer: bwrap)']?.value
      return {
        ...done,
        ...(nix === undefined || ownMs === undefined
          ? {}
          : { 'namespace (peer: nix-build, sandbox)': compared(ownMs, 'ms', nix) }),
        ...(await manyInputs(bench, directory)),
        ...(await materialise(directory)),
      }
    } finally {
      await removeTree(directory)
    }
  },
}
