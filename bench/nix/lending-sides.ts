/** The sides of `lending.bench.ts`. They take turns on the same hosts, and each keeps its stores and its history. */
import { globSync, writeFileSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { lastJson, openCluster, run, until } from '../../scripts/cluster.ts'
import { joinHost, startRoot, type HostOptions } from '../../scripts/printed-lines.ts'
import { Submitted } from '../../scripts/small-mesh.ts'
import { Status } from '../../src/wire/api/api.ts'
import { PROGRAMS } from '../../test/support/programs.ts'
import { startNix, type Host, type Site } from './offload-sides.ts'

const LOGS = process.env['BENCH_LOGS']

interface Turn extends AsyncDisposable {
  /** Builds the derivations, and returns the places of their outputs on the client. */
  build(derivations: readonly string[]): Promise<string[]>
  /** The daemons' pids. */
  readonly pids: readonly number[]
}

/** Starts what must not run during the turns of other sides. */
export type TakeTurn = () => Promise<Turn>

/** An idle sshd uses no CPU time, so it stays between turns. */
export async function openNix(site: Site): Promise<TakeTurn> {
  const side = await startNix(site)
  return async () => {
    const made: string[] = []
    return {
      pids: [],
      async build(derivations) {
        const outputs = await side.build(derivations)
        made.push(...outputs.map((place) => place.slice(site.store.root.length)))
        return outputs
      },
      // Otherwise `mesh submit` would upload them.
      [Symbol.asyncDispose]: async () =>
        void (await site.store.lines(['nix-store', '--delete', ...made])),
    }
  }
}

interface MeshOptions {
  readonly isLending: boolean
  readonly nodeOptions: string
}

/** The client's machine is the root, and builds nothing. */
export async function openMesh(
  { client, workers, store, stack, signal }: Site,
  { isLending, nodeOptions }: MeshOptions,
): Promise<TakeTurn> {
  const programs = process.env['BENCH_PROGRAMS'] ?? PROGRAMS
  const cluster = stack.use(await openCluster('mesh-bench', { signal, programs }))
  if (LOGS !== undefined)
    stack.defer(async () => {
      const to = resolve(LOGS, isLending ? 'lending' : 'no-lending')
      await run('sh', ['-c', 'mkdir -p "$1"; cp "$0"/*.log "$1"', cluster.directory, to])
    })
  const config = join(cluster.directory, 'mesh.toml')
  writeFileSync(config, isLending ? '' : '[worker]\nlending = false\n')
  const env = `NODE_OPTIONS=${process.env['NODE_OPTIONS'] ?? ''} ${nodeOptions}`
  const optionsOf = ({ name, within }: Host): HostOptions => ({
    name,
    within: [...within, 'env', env],
    args: ['--config', config],
  })
  let buildCount = 0
  return async () => {
    const root = await startRoot(cluster, { ...optionsOf(client), role: 'root,store,client' })
    const joined = await Promise.all(
      workers.map((host) => joinHost(cluster, root, { ...optionsOf(host), cpus: 1 })),
    )
    await until('all workers to be ready', async () => {
      const status = Status.safeParse(lastJson(await cluster.mesh(root, ['status', '--json'])))
      return status.data?.cpus.total === workers.length || undefined
    })
    return {
      pids: [root, ...joined].map(({ pid }) => pid),
      async build(derivations) {
        const result = join(cluster.directory, `result-${(buildCount += 1)}`)
        const lines = await store.lines(
          [
            ...[`MESH_SOCKET=${root.file.socket}`, env, ...client.within],
            ...[join(programs, 'mesh'), 'submit', '--progress', 'quiet', '--json', '-o', result],
            ...derivations.map((path) => store.root + path),
          ],
          signal,
        )
        const summary = lines.at(-1) ?? ''
        writeFileSync(join(cluster.directory, 'summaries.log'), `${summary}\n`, { flag: 'a' })
        const { jobs } = Submitted.parse(JSON.parse(summary))
        // The first request also has a job that adds the toolchain.
        if (jobs.built < derivations.length)
          throw new Error(`expected ${derivations.length} built jobs, and got ${summary}`)
        return globSync(join(result, '*'))
      },
      async [Symbol.asyncDispose]() {
        await Promise.all(joined.map((daemon) => daemon.stop()))
        await root.stop()
      },
    }
  }
}
