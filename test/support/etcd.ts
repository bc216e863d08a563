/** A cluster of etcd on loopback, whose members can be killed and started again. */
import assert from 'node:assert/strict'
import { spawn, type ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import {
  closeSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  openSync,
  readFileSync,
  rmSync,
} from 'node:fs'
import { join } from 'node:path'
import { run, until, type Finished } from '../../scripts/cluster.ts'
import { freePort } from '../e2e/meshes.ts'

interface EtcdOptions {
  readonly count?: number
  /** Paths of PEM files. If set, clients need a certificate from this CA. */
  readonly tls?: { readonly authority: string; readonly certificate: string; readonly key: string }
  /** The directory of etcd and etcdctl, if they are not those on PATH. */
  readonly programs?: string
  readonly flags?: readonly string[]
}

export interface Etcd extends AsyncDisposable {
  readonly urls: readonly string[]
  /** Runs etcdctl. */
  control(...args: readonly string[]): Promise<Finished>
  kill(member: number): Promise<void>
  start(member: number): void
  /** Saves a snapshot. Returns a function that restores all members from it, with extra restore flags. */
  snapshot(): Promise<(...flags: readonly string[]) => Promise<void>>
  /** Waits for a quorum, and returns the index of the leader. */
  leader(): Promise<number>
}

export async function startEtcd(
  directory: string,
  { count = 3, tls, flags = [], programs = '' }: EtcdOptions = {},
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
      // A single member can elect itself quickly.
      ...(count === 1 ? ['--heartbeat-interval=10', '--election-timeout=100'] : []),
      ...flags,
    ]
    const log = openSync(join(directory, `etcd-${at}.log`), 'a')
    const child = spawn(join(programs, 'etcd'), args, { stdio: ['ignore', log, log] })
    closeSync(log)
    children.set(at, { child, exited: once(child, 'exit') })
  }
  const kill = async (at: number): Promise<void> => {
    children.get(at)?.child.kill('SIGKILL')
    await children.get(at)?.exited
    children.delete(at)
  }
  const controlAt = (endpoints: readonly string[], args: readonly string[]) =>
    run(join(programs, 'etcdctl'), [
      `--endpoints=${endpoints.join()}`,
      ...(tls
        ? [`--cacert=${tls.authority}`, `--cert=${tls.certificate}`, `--key=${tls.key}`]
        : []),
      ...args,
    ])
  const alive = (): string[] => urls.filter((_, at) => children.has(at))
  const leader = () =>
    until('a leader of etcd', async () => {
      for (const [at, { child }] of children)
        assert.equal(child.exitCode, null, `member ${at} of etcd has exited`)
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
  const snapshot: Etcd['snapshot'] = async () => {
    const file = join(mkdtempSync(join(directory, 'snapshot-')), 'db')
    const saved = await controlAt(alive().slice(0, 1), ['snapshot', 'save', file])
    assert.equal(saved.code, 0, saved.stderr)
    const tool = join(programs, existsSync(join(programs, 'etcdutl')) ? 'etcdutl' : 'etcdctl')
    return async (...more) => {
      await Promise.all([...children.keys()].map(kill))
      for (const [at, peer] of peers.entries()) {
        const data = join(directory, `etcd-${at}`)
        rmSync(data, { recursive: true })
        const member = [
          `--name=m${at}`,
          `--initial-cluster=${cluster}`,
          `--initial-advertise-peer-urls=${peer}`,
        ]
        const restored = await run(tool, [
          'snapshot',
          'restore',
          file,
          `--data-dir=${data}`,
          ...member,
          ...more,
        ])
        assert.equal(restored.code, 0, restored.stderr)
        start(at)
      }
      await leader()
    }
  }
  mkdirSync(directory, { recursive: true })
  for (let at = 0; at < count; at++) start(at)
  try {
    await leader()
  } catch (cause) {
    const members = [...children.keys()]
    await Promise.all(members.map(kill))
    const logs = members.map((at) =>
      readFileSync(join(directory, `etcd-${at}.log`), 'utf8').slice(-1000),
    )
    throw new Error(`etcd did not start; its logs end with:\n${logs.join('\n')}`, { cause })
  }
  return {
    urls,
    kill,
    start,
    leader,
    snapshot,
    control: (...args) => controlAt(alive(), args),
    async [Symbol.asyncDispose]() {
      await Promise.all([...children.keys()].map(kill))
    },
  }
}
