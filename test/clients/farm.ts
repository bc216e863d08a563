/** A mesh without a bucket whose nodes can all be replaced, and three real builds on it. */
import assert from 'node:assert/strict'
import { cpSync, readdirSync, readFileSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { run } from '../../scripts/cluster.ts'
import { sha256 } from '../../src/wire/core/digest.ts'
import { Bazel } from '../e2e/bazel/bazel.ts'
import { lastBuild, succeeds } from '../e2e/compiles.ts'
import { retire, retireSafely } from '../e2e/departures.ts'
import { joinRoot } from '../e2e/join-root.ts'
import type { Daemon, Desk, Mesh } from '../e2e/meshes.ts'
import { Nix } from '../e2e/nix/nix.ts'
import { printed, SeveralRoots } from '../e2e/roots/several-roots.ts'
import { lacks } from '../support/needs.ts'
import { MESH_SERVE } from '../support/programs.ts'

export const LACKS_TOOLS = lacks(
  'etcd',
  'etcdctl',
  'bazel',
  'make',
  'gcc',
  'nix-build',
  '/bin/busybox',
)

type Role = 'root' | 'store' | 'worker' | 'client'

interface Built {
  /** The contents or digests of the outputs, by name. */
  readonly outputs: Readonly<Record<string, string>>
  readonly executed: Readonly<Record<'redis' | 'bazel' | 'nix', number>>
}

export class Farm {
  readonly nodes = new Map<Daemon, Role>()
  readonly roots: SeveralRoots
  readonly #mesh: Mesh
  #count = 1

  constructor(mesh: Mesh) {
    this.#mesh = mesh
    this.roots = new SeveralRoots(mesh)
  }

  /** MESH_TEST_REDIS names the sources of redis; without it they are downloaded from Debian. */
  async start(etcdUrls: readonly string[]): Promise<void> {
    const { directory } = this.#mesh
    const given = process.env['MESH_TEST_REDIS']
    if (given === undefined) {
      const fetched = await run(join(import.meta.dirname, '../../bench/redis/fetch.sh'), [
        directory,
      ])
      assert.equal(fetched.code, 0, fetched.stderr)
    } else cpSync(given, join(directory, 'redis'), { recursive: true })
    this.nodes.set(await this.roots.start('root1', '--etcd', etcdUrls.join()), 'root')
    for (const role of ['root', 'store', 'store', 'worker', 'worker'] as const) await this.add(role)
  }

  async atLeader(): Promise<Desk> {
    return this.#mesh.desk(await this.roots.leader())
  }

  async add(role: Role, onStart?: (node: Daemon) => void): Promise<Daemon> {
    const name = `${role}${++this.#count}`
    // Nix's ssh:// sends no derivations, so other members get its results only from a supplier.
    const flags = role.includes('client') ? ['--supply'] : []
    if (role !== 'root')
      await joinRoot(this.#mesh, await this.roots.leader(), { name, role, flags })
    const node = await (role === 'root'
      ? this.roots.add(name)
      : this.#mesh.start({
          name,
          isProcess: true,
          ...(role === 'store' ? { args: ['--endpoint'] } : { listen: 'none', cpus: 1 }),
        }))
    onStart?.(node)
    this.nodes.set(node, role)
    await this.#untilReady()
    return node
  }

  /** Starts a node with an empty data directory, sends the old one SIGTERM, and deletes its directory. */
  async replace(node: Daemon): Promise<void> {
    await this.add(this.nodes.get(node) ?? assert.fail(`${node.name} is not running`))
    await this.remove(node)
  }

  async remove(node: Daemon): Promise<void> {
    const isRoot = this.nodes.get(node) === 'root'
    const isStandby = isRoot && node !== (await this.roots.leader())
    this.nodes.delete(node)
    this.roots.running.delete(node.name)
    await (isStandby ? retire(node) : retireSafely(node))
    if (isRoot) await printed(await this.atLeader(), 'root', 'rm', node.name)
    await this.#untilReady()
  }

  async #untilReady(): Promise<void> {
    const members = [...this.nodes].flatMap(([{ name }, role]) => (role === 'root' ? [] : name))
    await (await this.atLeader()).untilReady(...members)
  }

  /** Builds everything on a new client, which is then killed and deleted, so that it hands nothing over. */
  async build(): Promise<Built> {
    const client = await this.add('client')
    const home = join(this.#mesh.directory, 'home')
    const redis = await this.#redis(client, home)
    const bazel = await this.#bazel(client, home)
    const nix = await this.#nix(client, home)
    this.nodes.delete(client)
    await client.kill()
    for (const path of [home, client.directory]) rmSync(path, { recursive: true })
    return {
      outputs: { ...redis.outputs, ...bazel.outputs, ...nix.outputs },
      executed: { redis: redis.executed, bazel: bazel.executed, nix: nix.executed },
    }
  }

  async #redis(client: Daemon, home: string): Promise<Part> {
    const desk = this.#mesh.desk(client)
    const sources = join(home, 'redis')
    cpSync(join(this.#mesh.directory, 'redis'), sources, {
      recursive: true,
      preserveTimestamps: true,
    })
    const env = { MESH_CC_CACHE: join(home, 'cc'), SOURCE_DATE_EPOCH: '1' }
    await succeeds(desk, `cd ${sources} && mesh make -s -j4 MALLOC=libc OPTIMIZATION=-O0`, env)
    assert.match((await succeeds(desk, `${sources}/src/redis-server --version`)).stdout, /^Redis/)
    const { counts, local } = await lastBuild(desk, env)
    assert(counts.remote + counts.remoteHit > 100, JSON.stringify({ counts, local }))
    const objects = readdirSync(join(sources, 'src')).filter((name) => name.endsWith('.o'))
    const digests = objects.map((name): [string, string] => [
      name,
      sha256(readFileSync(join(sources, 'src', name))),
    ])
    return {
      outputs: { ...Object.fromEntries(digests), 'local compiles': String(counts.local) },
      executed: counts.remote,
    }
  }

  async #bazel(client: Daemon, home: string): Promise<Part> {
    await using bazel = new Bazel(join(home, 'bazel/work'), client)
    bazel.write(
      'random/BUILD',
      'genrule(name = "id", outs = ["id.txt"], cmd = "cat /proc/sys/kernel/random/uuid > $@")',
    )
    const executed = await this.#attemptsOf(client, () =>
      bazel.build('//app:second', '//app:listed', '//random:id'),
    )
    const read = (path: string): string =>
      readFileSync(join(bazel.directory, 'bazel-bin', path), 'utf8')
    return { outputs: { id: read('random/id.txt'), listed: read('app/listed.txt') }, executed }
  }

  async #nix(client: Daemon, home: string): Promise<Part> {
    const nix = new Nix(join(home, 'nix'), { 'require-sigs': 'false' })
    const builders = `ssh://localhost?remote-program=${MESH_SERVE} x86_64-linux,aarch64-linux - 100`
    const args = ['--no-out-link', 'graph.nix', '-A', 'top', '-j0']
    const executed = await this.#attemptsOf(client, () =>
      nix.run('nix-build', [...args, '--builders', builders], { MESH_SOCKET: client.file.socket }),
    )
    const [top = ''] = await nix.lines('nix-build', ...args)
    return { outputs: { [top]: (await nix.known(top)).hash }, executed }
  }

  /** Counts the attempts that workers made during the build. */
  async #attemptsOf(
    client: Daemon,
    build: () => Promise<{ readonly code: number }>,
  ): Promise<number> {
    const desk = this.#mesh.desk(client)
    const attempts = async (): Promise<Set<string>> =>
      new Set((await desk.jobs()).flatMap((job) => job.attempts.map(({ n }) => `${job.id} ${n}`)))
    const before = await attempts()
    const ended = await build()
    assert.equal(ended.code, 0, JSON.stringify(ended))
    return (await attempts()).difference(before).size
  }

  async assertOnlyHits(first: Built): Promise<void> {
    assert(
      Object.values(first.executed).every((count) => count > 0),
      JSON.stringify(first.executed),
    )
    assert.deepEqual(await this.build(), { ...first, executed: { redis: 0, bazel: 0, nix: 0 } })
  }
}

interface Part extends Pick<Built, 'outputs'> {
  readonly executed: number
}
