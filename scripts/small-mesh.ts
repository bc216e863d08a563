/** The mesh of the demo and the benches: a root and a developer's machine that build nothing, and workers. */
import { join } from 'node:path'
import { z } from 'zod'
import { EXIT } from '../src/base/errors.ts'
import { BytesByOrigin, NodeView } from '../src/wire/api/api.ts'
import { lastJson, until, type Cluster, type Daemon, type DaemonOptions } from './cluster.ts'
import { joinHost, startRoot } from './printed-lines.ts'

/** The fields of `mesh submit --json` that the demo reads. Other fields pass through. */
export const Submitted = z.looseObject({
  request: z.string(),
  state: z.string(),
  jobs: z.looseObject({ built: z.number(), cached: z.number(), failed: z.number() }),
  bytes: BytesByOrigin,
  wallMs: z.number(),
  serialMs: z.number(),
})
export type Submitted = z.infer<typeof Submitted>

export interface SmallMesh {
  readonly root: Daemon
  readonly dev: Daemon
  readonly workers: readonly Daemon[]
  /** Whether a worker can build in a private root; if not, a graph must say `sealed = false`. */
  readonly canSeal: boolean
}

/** A network namespace, with the command prefix that enters it. */
export interface Host {
  readonly within: readonly string[]
  readonly address: string
}

/** `farm` is the root's host. */
export interface Hosts extends Readonly<Record<'farm' | 'developer' | 'colleague', Host>> {
  readonly workers: readonly Host[]
  /** Set if the laptops have a slow link. */
  readonly isSlow?: true
}

export interface Layout {
  readonly workerCount?: number
  /** CPUs of each worker. */
  readonly cpus?: number
  /** Whether workers accept connections. Otherwise they are as if behind NAT. */
  readonly areListening?: boolean
  /** Command prefix for each worker on loopback. */
  readonly within?: readonly string[]
  /** Default: all nodes are on loopback. */
  readonly hosts?: Hosts
}

/**
 * Starts `root`, `dev` and the workers `w1`, `w2` ..., by default with one CPU each, and waits until `dev` sees all
 * workers ready.
 */
export async function startSmallMesh(
  cluster: Cluster,
  { workerCount = 2, cpus = 1, areListening = false, within: wrapper = [], hosts }: Layout = {},
): Promise<SmallMesh> {
  const ofRoot = { name: 'root', role: 'root' }
  const root = await (hosts === undefined
    ? cluster.start(ofRoot)
    : startRoot(cluster, { ...ofRoot, within: hosts.farm.within }))
  const add = (host: Host | undefined, options: DaemonOptions): Promise<Daemon> =>
    host === undefined
      ? cluster.start({ ...options, parents: [root] })
      : joinHost(cluster, root, { ...options, within: host.within })
  const names = Array.from({ length: workerCount }, (_, index) => `w${index + 1}`)
  const startWorkers = (args: readonly string[]): Promise<Daemon[]> =>
    Promise.all(
      names.map((name, at) =>
        add(hosts?.workers[at], {
          name,
          role: 'worker,store',
          ...(!areListening && { listen: 'none' }),
          within: wrapper,
          cpus,
          args,
        }),
      ),
    )
  const [dev, workers] = await Promise.all([
    add(hosts?.developer, { name: 'dev', role: 'client' }),
    startWorkers([]),
  ])
  const untilReady = (): Promise<NodeView[]> =>
    until(`${names.join(', ')} to be ready`, async () => {
      const answer = await cluster.mesh(dev, ['nodes', '--json'])
      if (answer.code !== EXIT.ok) return undefined
      const nodes = z.array(NodeView).parse(lastJson(answer))
      const ready = nodes.filter((node) => node.state === 'ready' && names.includes(node.name))
      return ready.length === workerCount ? ready : undefined
    })
  const views = await untilReady()
  const canSeal = views.some((view) =>
    view.environments.some((environment) => environment.isolation === 'namespace'),
  )
  if (canSeal) return { root, dev, workers, canSeal }
  // All nodes belong to one user here, but a worker without a sandbox has to be told to take the jobs of `dev`.
  await Promise.all(workers.map((worker) => worker.stop()))
  const open = await startWorkers(['--isolation', 'host'])
  await untilReady()
  return { root, dev, workers: open, canSeal }
}

/** Where `submit` puts outputs, below the directory of the cluster. */
export const RESULT = 'result'

/** Thrown when `mesh submit` exits with a nonzero code. */
export class SubmitFailed extends Error {
  readonly exit: number
  constructor(message: string, exit: number) {
    super(message)
    this.exit = exit
  }
}

/** Submits and waits; errors and progress are shown as they come. */
export async function submit(
  cluster: Cluster,
  daemon: Daemon,
  file: string,
  options: { readonly env?: Readonly<Record<string, string>>; readonly progress?: string } = {},
): Promise<Submitted> {
  const out = join(cluster.directory, RESULT)
  const args = ['submit', file, '-o', out, '--progress', options.progress ?? 'quiet', '--json']
  const answer = await cluster.mesh(daemon, args, { env: options.env ?? {}, isShown: true })
  if (answer.code !== EXIT.ok)
    throw new SubmitFailed(`mesh submit ended with ${answer.code}\n${answer.stdout}`, answer.code)
  return Submitted.parse(lastJson(answer))
}
