/**
 * Two submits that have much to say, beside the released version: a directory of 60,000 small files, with the memory
 * that it takes of a root and a worker and what they give back, and 300 jobs that were all built before.
 */
import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { openCluster, type Cluster, type Daemon } from '../scripts/cluster.ts'
import { startSmallMesh, submit, type SmallMesh } from '../scripts/small-mesh.ts'
import { releasedPrograms } from '../test/compat/released.ts'
import { PROGRAMS } from '../test/support/programs.ts'
import { independentGraph } from './independent-graph.ts'
import { cpuSecondsBelow, ownCpuSeconds, ownResidentBytes } from './processes.ts'
import { compared, median, timed, type Figure, type Subject } from './subject.ts'
import { WarmClient } from './warm-client.ts'

const DIRECTORIES = 300
const FILES_EACH = 200
const JOBS = 300
const ROUNDS = 8
const UNCHANGED_ROUNDS = 2
/** How long a node has to give memory back: its store syncs new files within a minute, which takes memory once more. */
const REST_MS = 100_000
const FIRST_REST_MS = 25_000
const LOOK_MS = 100
const MIB = 1024 * 1024

/** Of one version. */
class Side {
  readonly warm: WarmClient
  readonly #cluster: Cluster
  readonly #mesh: SmallMesh
  readonly #before: ReadonlyMap<Daemon, number>
  readonly #most = new Map<Daemon, number>()
  readonly #left = new Map<Daemon, number>()
  #restedAtMs = 0
  readonly newMs: number[] = []
  readonly unchangedMs: number[] = []
  readonly cachedMs: number[] = []
  readonly cachedCpuMs: number[] = []

  private constructor(cluster: Cluster, mesh: SmallMesh) {
    this.warm = new WarmClient(cluster)
    this.#cluster = cluster
    this.#mesh = mesh
    this.#before = new Map(this.#measured.map((one) => [one, ownResidentBytes(one.pid)]))
  }

  /** A mesh that has built something already, whose root has loaded the code of its API, and which has rested since. */
  static async start(cluster: Cluster): Promise<Side> {
    const mesh = await startSmallMesh(cluster, { workerCount: 1 })
    const file = join(cluster.directory, 'cached.json')
    writeFileSync(file, independentGraph(JOBS, 'echo "$SALT" > "$out"', 'cached'))
    await submit(cluster, mesh.dev, file)
    await submit(cluster, mesh.root, writeTreeGraph(cluster, import.meta.dirname))
    await delay(FIRST_REST_MS)
    return new Side(cluster, mesh)
  }

  get #measured(): Daemon[] {
    return [this.#mesh.root, ...this.#mesh.workers]
  }

  /** Submits the directory at the root, which has nothing of it. */
  async tree(path: string): Promise<void> {
    const file = writeTreeGraph(this.#cluster, path)
    const timer = setInterval(() => this.#look(), LOOK_MS)
    try {
      this.newMs.push(await timed(() => submit(this.#cluster, this.#mesh.root, file)))
    } finally {
      clearInterval(timer)
    }
    this.#restedAtMs = performance.now() + REST_MS
  }

  async treeAgain(): Promise<void> {
    const file = join(this.#cluster.directory, 'tree.json')
    this.unchangedMs.push(await timed(() => submit(this.#cluster, this.#mesh.root, file)))
  }

  #look(): void {
    for (const one of this.#measured)
      this.#most.set(one, Math.max(this.#most.get(one) ?? 0, ownResidentBytes(one.pid)))
  }

  async cached(): Promise<void> {
    const { root, dev } = this.#mesh
    const { env } = this.warm
    const file = join(this.#cluster.directory, 'cached.json')
    const spent = (): number =>
      [root.pid, dev.pid, ...this.warm.pids].map(ownCpuSeconds).reduce((sum, one) => sum + one, 0) +
      cpuSecondsBelow(process.pid).ended
    const before = spent()
    this.cachedMs.push(await timed(() => submit(this.#cluster, dev, file, { env })))
    this.cachedCpuMs.push((spent() - before) * 1000)
  }

  async rest(): Promise<void> {
    await delay(Math.max(0, this.#restedAtMs - performance.now()))
    for (const one of this.#measured) this.#left.set(one, ownResidentBytes(one.pid))
  }

  /** MiB more than before the directory came: at most, and after the rest. */
  grown(which: 'root' | 'worker'): { readonly most: number; readonly left: number } {
    const daemon = this.#measured[which === 'root' ? 0 : 1]
    if (daemon === undefined) throw new Error(`there is no ${which}`)
    const before = this.#before.get(daemon) ?? 0
    const more = (bytes: number): number => Math.max(0, bytes - before) / MIB
    return { most: more(this.#most.get(daemon) ?? 0), left: more(this.#left.get(daemon) ?? 0) }
  }
}

/** Returns the file of a graph whose one job has the directory `path` as its input. */
function writeTreeGraph({ directory }: Cluster, path: string): string {
  const file = join(directory, 'tree.json')
  const args = ['-euc', 'find "$SRC" -type f | wc -l > "$out"']
  const big = { builder: '/bin/sh', args, inputs: { SRC: { path } }, sealed: false }
  writeFileSync(file, JSON.stringify({ mesh: 1, derivation: { big } }))
  return file
}

function makeTree(directory: string): string {
  const root = join(directory, 'files')
  for (let at = 0; at < DIRECTORIES; at++) {
    const path = join(root, `d${at}`)
    mkdirSync(path, { recursive: true })
    for (let file = 0; file < FILES_EACH; file++)
      writeFileSync(
        join(path, `f${file}`),
        `${at} ${file} ${'x'.repeat((at * 7 + file * 13) % 1500)}\n`,
      )
  }
  return root
}

export const subject: Subject = {
  name: 'submits',
  async run({ signal, log }) {
    await using ours = await openCluster('mesh-bench', { signal, programs: PROGRAMS })
    await using theirs = await openCluster('mesh-bench', {
      signal,
      programs: await releasedPrograms(),
    })
    const path = makeTree(ours.directory)
    const [now, released] = await Promise.all([Side.start(ours), Side.start(theirs)])
    const sides = [released, now]
    try {
      for (const side of sides) {
        await side.tree(path)
        log(`${DIRECTORIES * FILES_EACH} files in ${side.newMs.map(Math.round).join()} ms`)
      }
      for (const side of sides) await side.rest()
      // A root remembers each request, which is no memory of the directory.
      for (let round = 0; round < ROUNDS; round++) for (const side of sides) await side.cached()
      // By now no node has files to sync.
      for (let round = 0; round < UNCHANGED_ROUNDS; round++)
        for (const side of sides) await side.treeAgain()
    } finally {
      now.warm[Symbol.dispose]()
    }
    const both = (unit: string, of: (side: Side) => number): Figure =>
      compared(of(now), unit, of(released))
    const figures: Record<string, Figure> = {
      'a directory of 60,000 files, new': both('ms', ({ newMs }) => median(newMs)),
      'a directory of 60,000 files, unchanged': both('ms', ({ unchangedMs }) =>
        median(unchangedMs),
      ),
    }
    for (const which of ['root', 'worker'] as const) {
      figures[`memory more for it, ${which}`] = both('MiB', (side) => side.grown(which).most)
      figures[`memory more 100 s later, ${which}`] = both('MiB', (side) => side.grown(which).left)
    }
    return {
      ...figures,
      // The first ones begin without a warm client.
      '300 jobs, all cached': both('ms', ({ cachedMs }) => median(cachedMs.slice(3))),
      '300 jobs, all cached, processor time': both('ms', ({ cachedCpuMs }) =>
        median(cachedCpuMs.slice(3)),
      ),
    }
  },
}
