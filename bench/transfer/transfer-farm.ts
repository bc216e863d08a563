/**
 * One blob from an origin to some nodes, each a network namespace with a link of limited rate. The peer is nginx over TLS,
 * with curl writing the file and OpenSSL hashing it meanwhile, in alternating rounds. Needs root.
 *
 * The daemons are new in each case, and the first round counts. CPU time is that of all daemons, by cgroup. Bytes are counted
 * at the origin's link, with headers and retransmissions.
 */
import { randomBytes } from 'node:crypto'
import { readFileSync, writeFileSync } from 'node:fs'
import { chmod, open, rm } from 'node:fs/promises'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { openCluster, run, until, type Daemon } from '../../scripts/cluster.ts'
import { openLan } from '../../scripts/lan.ts'
import { parseCid } from '../../src/wire/core/digest.ts'
import { MESH, PROGRAMS } from '../../test/support/programs.ts'
import { CpuAccounts } from '../support/cpu-accounts.ts'
import { fetchInto } from '../support/daemon-api.ts'
import { findNginx, startNginx } from '../support/nginx.ts'
import {
  compared,
  figure,
  isChosen,
  median,
  pairedMedianOf,
  timed,
  type Context,
  type Figures,
} from '../subject.ts'
import { joinHost, startRoot } from '../../scripts/printed-lines.ts'

const MIB = 2 ** 20
const [ROOT, ORIGIN, STORE, FIRST_READER] = [0, 1, 2, 3] as const

export interface Case {
  readonly name: string
  readonly readers: number
  readonly mbitPerS: number
  readonly mib: number
  readonly rounds: number
  /** These nodes accept no connection. nginx is measured without NAT, before them. */
  readonly behindNat?: readonly ('origin' | 'readers')[]
  /** The blob is machine code, and not random. */
  readonly isProgram?: true
  /** Each reader runs `mesh get` into a file, without a resident client. Otherwise the blob only goes into its store. */
  readonly isToFile?: true
  /** This many readers die when the origin has sent half a copy. */
  readonly killed?: number
}

interface Cost {
  readonly seconds: number
  readonly cpuMsPerMib: number
  readonly copies: number
}

async function writeBlob(path: string, { mib, isProgram }: Case, round: number): Promise<void> {
  await using file = await open(path, 'w')
  if (isProgram === true)
    await file.write(readFileSync(process.execPath), (round + 1) * mib * MIB, mib * MIB)
  else for (let at = 0; at < mib; at++) await file.write(randomBytes(MIB))
}

async function succeed([command = '', ...args]: readonly string[]): Promise<void> {
  const { code, stderr } = await run(command, args)
  if (code !== 0) throw new Error(`${args.join(' ')} ended with ${code}: ${stderr}`)
}

const memoryOf = ({ pid }: Daemon, field: 'VmRSS' | 'VmHWM'): number =>
  Number(new RegExp(`${field}:\\s*(\\d+)`).exec(readFileSync(`/proc/${pid}/status`, 'utf8'))?.[1]) /
  1024

async function measure(one: Case, { signal, log }: Context): Promise<Figures> {
  const { name, mib, behindNat = [], killed = 0 } = one
  const hosts = Array.from({ length: one.readers }, (_, at) => FIRST_READER + at)
  // nginx has a host of its own, since mesh's origin may be behind NAT.
  const senders = { mesh: ORIGIN, nginx: FIRST_READER + one.readers }
  using lan = openLan({ hosts: senders.nginx + 1, mbitPerS: one.mbitPerS })
  using cpu = new CpuAccounts(['mesh', 'nginx'])
  await using cluster = await openCluster('mesh-bench', { signal, programs: PROGRAMS })
  const { directory } = cluster
  const path = join(directory, 'blob')
  const costOf = async (side: 'mesh' | 'nginx', work: () => Promise<unknown>): Promise<Cost> => {
    const [seconds, bytes] = [cpu.seconds(side), lan.sentBytes(senders[side])]
    const cost = {
      seconds: (await timed(work)) / 1000,
      cpuMsPerMib: (1000 * (cpu.seconds(side) - seconds)) / (mib * one.readers),
      copies: (lan.sentBytes(senders[side]) - bytes) / (mib * MIB),
    }
    log(
      `${name}, ${side}: ${cost.seconds.toFixed(2)} s, ${cost.cpuMsPerMib.toFixed(1)} ms/MiB, ${cost.copies.toFixed(2)} copies`,
    )
    return cost
  }

  const program = await findNginx()
  if (program === undefined) throw new Error('nginx is not installed')
  await chmod(directory, 0o755)
  await writeBlob(path, one, 0)
  const peers: Cost[] = []
  const within = (host: number): string[] => [...cpu.within('nginx'), ...lan.at(host)]
  const place = {
    directory,
    scratch: join(directory, 'nginx'),
    address: lan.address(senders.nginx),
  }
  await using nginx = await startNginx({
    program,
    ...place,
    within: within(senders.nginx),
    hasTls: true,
  })
  const download = (host: number): Promise<void> =>
    succeed([
      ...within(host),
      'bash',
      '-o',
      'pipefail',
      '-c',
      `curl -skf ${nginx.url}/blob | tee ${path}.${host} | openssl dgst -sha256`,
    ])
  const measurePeer = async (): Promise<void> => {
    if (killed > 0) return
    await untilIdle()
    peers.push(await costOf('nginx', () => Promise.all(hosts.map(download))))
    for (const host of hosts) await rm(`${path}.${host}`)
  }

  for (const host of behindNat.flatMap((side) => (side === 'origin' ? [ORIGIN] : hosts)))
    lan.hide(host)
  const root = await startRoot(cluster, {
    name: 'root',
    role: 'root',
    within: [...cpu.within('mesh'), ...lan.at(ROOT)],
  })
  const start = (host: number, role: string): Promise<Daemon> =>
    joinHost(cluster, root, {
      name: `host-${host}`,
      role,
      within: [...cpu.within('mesh'), ...lan.at(host)],
    })
  if (behindNat.length === 2) await start(STORE, 'store')
  const origin = await start(ORIGIN, 'worker,client')
  const readers: Daemon[] = []
  for (const host of hosts) readers.push(await start(host, 'worker,client'))
  const survivors = readers.slice(killed)
  const untilIdle = (): Promise<unknown> =>
    until('the daemons to be idle', async () => {
      const before = cpu.seconds('mesh')
      await delay(500)
      return cpu.seconds('mesh') - before < 0.03 || undefined
    })
  const kill = async (): Promise<void> => {
    const before = lan.sentBytes(ORIGIN)
    await until(
      'half a copy to be out',
      async () => lan.sentBytes(ORIGIN) - before > (mib * MIB) / 2 || undefined,
    )
    await Promise.all(readers.slice(0, killed).map((reader) => reader.kill()))
  }
  const ours: Cost[] = []
  let addedMib = 0
  for (let round = 0; round < one.rounds; round++) {
    if (round > 0) await writeBlob(path, one, round)
    if (round % 2 === 0) await measurePeer()
    const { stdout, stderr } = await cluster.mesh(origin, ['put', path])
    const digest = parseCid(stdout.trim())?.digest
    if (digest === undefined) throw new Error(`mesh put failed: ${stderr}`)
    await untilIdle()
    const entry = { kind: 'file', digest, size: mib * MIB, executable: false } as const
    const nodes = [origin, ...survivors]
    const before = nodes.map((node) => memoryOf(node, 'VmRSS'))
    // This resets the peak.
    for (const { pid } of nodes) writeFileSync(`/proc/${pid}/clear_refs`, '5')
    const copyOf = (reader: Daemon): string => `${path}.${reader.name}`
    const get = (reader: Daemon): Promise<void> =>
      succeed([
        ...cpu.within('mesh'),
        'env',
        `MESH_SOCKET=${reader.file.socket}`,
        MESH,
        'get',
        digest,
        '-o',
        copyOf(reader),
      ])
    const fetchAll = (): Promise<unknown> =>
      Promise.all([
        ...survivors.map((reader) => (one.isToFile ? get(reader) : fetchInto(reader, entry))),
        Promise.allSettled(readers.slice(0, killed).map((reader) => fetchInto(reader, entry))),
        ...(killed > 0 ? [kill()] : []),
      ])
    ours.push(await costOf('mesh', fetchAll))
    for (const reader of survivors) await rm(copyOf(reader), { force: true })
    addedMib = Math.max(
      addedMib,
      ...nodes.map((node, at) => memoryOf(node, 'VmHWM') - (before[at] ?? 0)),
    )
    if (round % 2 === 1) await measurePeer()
  }

  const of = (costs: readonly Cost[], field: keyof Cost, unit: string): Figures[string] => {
    if (peers.length === 0) return figure(median(costs.map((cost) => cost[field])), unit)
    return pairedMedianOf(
      costs.map((cost, at) => compared(cost[field], unit, peers[at]?.[field] ?? 0)),
    )
  }
  const first = ours.slice(0, 1)
  return {
    [`${name}: time`]: of(ours, 'seconds', 's'),
    [`${name}: CPU`]: of(ours, 'cpuMsPerMib', 'ms/MiB'),
    ...(one.rounds === 1
      ? {}
      : {
          [`${name}: time of new daemons`]: of(first, 'seconds', 's'),
          [`${name}: CPU of new daemons`]: of(first, 'cpuMsPerMib', 'ms/MiB'),
        }),
    [`${name}: sent by the origin`]: of(ours, 'copies', 'x the blob'),
    [`${name}: added memory`]: figure(addedMib, 'MiB'),
  }
}

export async function measureAll(cases: readonly Case[], context: Context): Promise<Figures> {
  const figures = {}
  for (const one of cases)
    if (isChosen(one.name)) Object.assign(figures, await measure(one, context))
  return figures
}
