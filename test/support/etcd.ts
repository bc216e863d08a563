/** A cluster of Debian's etcd on loopback, whose members can be killed and started again. */
import { spawn, type ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { closeSync, openSync, readFileSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { run, until, type Finished } from '../../scripts/cluster.ts'
import { freePort } from '../e2e/meshes.ts'

interface EtcdOptions {
  readonly count?: number
  /** Paths. Clients then need a certificate of this authority. */
  readonly tls?: { readonly authority: string; readonly certificate: string; readonly key: string }
  readonly flags?: readonly string[]
}

export interface Etcd extends AsyncDisposable {
  readonly urls: readonly string[]
  /** Runs etcdctl. */
  control(...args: readonly string[]): Promise<Finished>
  kill(member: number): Promise<void>
  start(member: number): void
  /** Waits until it has a quorum, and returns the member that leads. */
  leader(): Promise<number>
}

/** Another test may take a port before etcd listens on it, so a cluster that does not form starts again on other ports. */
export async function startEtcd(directory: string, options: EtcdOptions = {}): Promise<Etcd> {
  try {
    return await startCluster(directory, options)
  } catch (error) {
    console.warn(error)
    return startCluster(directory, options)
  }
}

async function startCluster(
  directory: string,
  { count = 3, tls, flags = [] }: EtcdOptions,
): Promise<Etcd> {
  const urlsOf = (scheme: string) =>
    Array.fromAsync({ length: count }, async () => `${scheme}://127.0.0.1:${await freePort()}`)
  const [urls, peers] = [await urlsOf(tls ? 'https' : 'http'), await urlsOf('http')]
  const cluster = peers.map((peer, at) => `m${at}=${peer}`).join()
  const children = new Map<number, { child: ChildProcess; exited: Promise<unknown> }>()
  const start = (at: number): void => {
    const args = [
      ...[
        `--name=m${at}`,
        `--data-dir=${join(directory, `etcd-${at}`)}`,
        `--initial-cluster=${cluster}`,
      ],
      ...[`--listen-client-urls=${urls[at]}`, `--advertise-client-urls=${urls[at]}`],
      ...[`--listen-peer-urls=${peers[at]}`, `--initial-advertise-peer-urls=${peers[at]}`],
      ...(tls
        ? [
            '--client-cert-auth',
            `--trusted-ca-file=${tls.authority}`,
            `--cert-file=${tls.certificate}`,
            `--key-file=${tls.key}`,
          ]
        : []),
      ...flags,
    ]
    const log = openSync(join(directory, `etcd-${at}.log`), 'a')
    const child = spawn('etcd', args, { stdio: ['ignore', log, log] })
    closeSync(log)
    children.set(at, { child, exited: once(child, 'exit') })
  }
  const kill = async (at: number): Promise<void> => {
    children.get(at)?.child.kill('SIGKILL')
    await children.get(at)?.exited
    children.delete(at)
  }
  const controlAt = (endpoints: readonly string[], args: readonly string[]) =>
    run('etcdctl', [
      `--endpoints=${endpoints.join()}`,
      ...(tls
        ? [`--cacert=${tls.authority}`, `--cert=${tls.certificate}`, `--key=${tls.key}`]
        : []),
      ...args,
    ])
  const alive = (): string[] => urls.filter((_, at) => children.has(at))
  const leader = () =>
    until('a leader of etcd', async () => {
      const { stdout } = await controlAt(alive(), [
        'endpoint',
        'status',
        '--command-timeout=5s',
        '--dial-timeout=5s',
      ])
      const rows = stdout.split('\n').map((line) => line.split(', '))
      const at = urls.indexOf(rows.find((row) => row[4] === 'true')?.[0] ?? '')
      return at === -1 ? undefined : at
    })
  for (let at = 0; at < count; at++) start(at)
  try {
    await leader()
  } catch (cause) {
    const members = [...children.keys()]
    await Promise.all(members.map(kill))
    for (const at of members)
      rmSync(join(directory, `etcd-${at}`), { recursive: true, force: true })
    const logs = members.map((at) =>
      readFileSync(join(directory, `etcd-${at}.log`), 'utf8').slice(-1000),
    )
    throw new Error(`etcd did not start; its logs end with:\n${logs.join('\n')}`, { cause })
  }
  return {
    ...{ urls, kill, start, leader },
    control: (...args) => controlAt(alive(), args),
    async [Symbol.asyncDispose]() {
      await Promise.all([...children.keys()].map(kill))
    },
  }
}
