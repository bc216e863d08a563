/** The mesh that builds a set. Guix's stores exist only in the mount namespaces of its daemons, so no node sees one. */
import assert from 'node:assert/strict'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { run } from '../../scripts/cluster.ts'
import type { Lan } from '../../scripts/lan.ts'
import { joinHost, startRoot } from '../../scripts/printed-lines.ts'
import { hashPartOfPath } from '../../src/nix/encoding/store-path.ts'
import type { JobView } from '../../src/wire/api/api.ts'
import { until, type Daemon, type Desk, type Mesh } from '../e2e/meshes.ts'
import { asUser, movedWorkOf, movingWorker, type MovedWork } from '../support/moving-worker.ts'
import { testCounts, type Registered, type Results } from './results.ts'

export const HOSTS = { desk: 0, root: 1, near: 2, relay: 3, hidden: 4 } as const
const IS_AS_USER = process.env['MESH_COLLECTIONS_AS_ROOT'] !== '1'
const WAIT_MS_MAX = 3 * 3_600_000

export class Farm {
  readonly #mesh: Mesh
  readonly #lan: Lan
  readonly #workers = new Map<string, Daemon>()
  #root: Daemon
  readonly #desk: Desk
  /** That of a client which may not supply store paths. */
  readonly socket: string

  private constructor(mesh: Mesh, lan: Lan, root: Daemon, client: Daemon) {
    this.socket = client.file.socket
    this.#mesh = mesh
    this.#lan = lan
    this.#root = root
    this.#desk = mesh.desk(root)
  }

  /** Starts a root, a client and two workers that compile for each other. One is behind NAT, and with `isWide` below a relay. */
  static async start(mesh: Mesh, lan: Lan, isWide: boolean): Promise<Farm> {
    const root = await startRootOn(mesh, lan)
    const ofClient = { name: 'desk', role: 'client', within: lan.at(HOSTS.desk) }
    const farm = new Farm(mesh, lan, root, await joinHost(mesh, root, ofClient))
    const ofRelay = { name: 'relay', role: 'relay', within: lan.at(HOSTS.relay) }
    const relays = isWide ? [await joinHost(mesh, root, ofRelay)] : []
    lan.hide(HOSTS.hidden)
    await Promise.all([farm.#startWorker('near'), farm.#startWorker('hidden', relays)])
    await farm.#desk.untilReady('desk', ...farm.#workers.keys())
    return farm
  }

  /** The root's binary cache, as its own host reaches it. */
  get cacheUrl(): string {
    return `http://127.0.0.1:${new URL(this.#root.file.http ?? '').port}/guix`
  }

  async #startWorker(name: 'near' | 'hidden', parents: readonly Daemon[] = []): Promise<void> {
    const { directory } = this.#mesh
    const within = [...this.#lan.at(HOSTS[name]), ...(IS_AS_USER ? asUser(directory, name) : [])]
    const options = { ...movingWorker(name, 'impatient', within), role: 'worker', parents }
    this.#workers.set(name, await joinHost(this.#mesh, this.#root, options))
  }

  /**
   * Kills a worker while it builds one of the named jobs, then the root when a third of them has ended, and starts both
   * again. Returns what it did, which is less if the request ends before.
   */
  async disturb(names: readonly string[], hasEnded: () => boolean): Promise<string[]> {
    const runningAfter = (count: number): Promise<JobView | null> =>
      until(
        `a package to be built after ${count} others`,
        async () => {
          if (hasEnded()) return null
          const jobs = (await this.#desk.jobs()).filter(({ name }) => names.includes(name))
          const ended = jobs.filter(({ state }) => state === 'done' || state === 'failed')
          return ended.length < count
            ? undefined
            : jobs.find(({ attempts }) => attempts.at(-1)?.state === 'building')
        },
        WAIT_MS_MAX,
      )
    const first = await runningAfter(0)
    if (first === null) return []
    const worker = first.attempts.at(-1)?.node
    assert(worker === 'near' || worker === 'hidden', worker)
    await this.#workers.get(worker)?.kill()
    await this.#startWorker(worker)
    const done = [`the worker ${worker}, which was building ${first.name}`]
    const second = await runningAfter(Math.ceil(names.length / 3))
    if (second === null) return done
    await this.#root.kill()
    this.#root = await startRootOn(this.#mesh, this.#lan)
    return [...done, `the root, while ${second.name} was being built`]
  }

  async movedWork(): Promise<MovedWork> {
    return movedWorkOf(await this.#desk.jobs())
  }

  /** Downloads files of the binary cache, and returns those that exist as one text. */
  async fromCache(files: readonly string[]): Promise<string> {
    const [program = '', ...args] = this.#lan.at(HOSTS.root)
    const urls = files.map((file) => `${this.cacheUrl}/${file}`)
    return (await run(program, [...args, 'curl', '--silent', '--fail', ...urls])).stdout
  }

  /** Reads the binary cache and the logs, and saves these in `directory`. */
  async results(paths: readonly string[], directory: string): Promise<Results> {
    const infos = await this.fromCache(paths.map((path) => `${hashPartOfPath(path)}.narinfo`))
    const outputs = new Map<string, Registered>()
    for (const info of infos.split(/^(?=StorePath: )/m)) {
      const field = (name: string): string[] =>
        new RegExp(`^${name}:(.*)`, 'm').exec(info)?.[1]?.match(/\S+/g) ?? []
      outputs.set(field('StorePath').join(), {
        narHash: field('NarHash').join().replace('sha256:', ''),
        references: field('References').toSorted(),
      })
    }
    const tests: string[] = []
    for (const { id, name } of await this.#desk.jobs()) {
      const { stdout } = await this.#desk.mesh('logs', '--raw', id)
      writeFileSync(join(directory, `${name}.log`), stdout)
      tests.push(...testCounts(name.replace(/-[0-9a-z]{8}$/, ''), stdout))
    }
    return { outputs, tests }
  }
}

const startRootOn = (mesh: Mesh, lan: Lan): Promise<Daemon> =>
  startRoot(mesh, { name: 'root', role: 'root,store', within: lan.at(HOSTS.root) })
