/** A star of network namespaces. Each machine can reach the hub but no other machine, as if behind NAT. */
import { spawnSync } from 'node:child_process'
import type { TestContext } from 'node:test'
import { messageOf } from '../../src/base/errors.ts'
import { lacks } from './needs.ts'
import { openLan, type Lan } from '../../scripts/lan.ts'

export interface Star extends Disposable {
  /** Returns the hub's address on the link to the given machine. */
  hubAddress(machine: number): string
  /** Command prefixes that run a command on the hub or on an outer machine. */
  readonly atHub: readonly string[]
  at(machine: number): readonly string[]
}

/** Addresses of the two ends of each link, by IP family. */
const NETWORKS = {
  ipv4: { at: (machine: number, end: 1 | 2) => `10.231.${machine}.${end}`, prefix: 30, flags: [] },
  // `nodad` skips duplicate address detection, which takes a second.
  ipv6: {
    at: (machine: number, end: 1 | 2) => `fd00:231:0:${machine}::${end}`,
    prefix: 64,
    flags: ['nodad'],
  },
} as const

/** Creates a star for the duration of the test. Without namespaces, skips the test and returns undefined. */
export function starFor(
  t: TestContext,
  machineCount: number,
  family: keyof typeof NETWORKS = 'ipv4',
): Star | undefined {
  return networkFor(t, () => openStar(machineCount, family))
}

/** Like `starFor`, for hosts on one switch. */
export const lanFor = (t: TestContext, options: Parameters<typeof openLan>[0]): Lan | undefined =>
  networkFor(t, () => openLan(options))

function networkFor<T extends Disposable>(t: TestContext, open: () => T): T | undefined {
  try {
    const network = open()
    t.after(() => network[Symbol.dispose]())
    return network
  } catch (error) {
    t.skip(lacks('ip') || `no network namespaces can be made here: ${messageOf(error)}`)
    return undefined
  }
}

/** Creates a star. Throws the error of ip(8) if that is not permitted. */
export function openStar(machineCount: number, family: keyof typeof NETWORKS = 'ipv4'): Star {
  const network = NETWORKS[family]
  const names = ['hub', ...Array.from({ length: machineCount }, (_, at) => String(at))].map(
    (name) => `mesh-${process.pid}-${name}`,
  )
  const [hub = '', ...outer] = names
  const made: string[] = []
  const dispose = (): void => {
    for (const name of made) spawnSync('ip', ['netns', 'del', name])
  }
  try {
    for (const name of names) {
      ip('netns', 'add', name)
      made.push(name)
      ip('-n', name, 'link', 'set', 'lo', 'up')
    }
    for (const [at, name] of outer.entries()) {
      ip(
        '-n',
        hub,
        'link',
        'add',
        `out${at}`,
        'type',
        'veth',
        'peer',
        'name',
        'eth0',
        'netns',
        name,
      )
      for (const [namespace, device, end] of [
        [hub, `out${at}`, 1],
        [name, 'eth0', 2],
      ] as const) {
        const address = `${network.at(at, end)}/${network.prefix}`
        ip('-n', namespace, 'addr', 'add', address, 'dev', device, ...network.flags)
      }
      ip('-n', hub, 'link', 'set', `out${at}`, 'up')
      ip('-n', name, 'link', 'set', 'eth0', 'up')
      ip('-n', name, 'route', 'add', 'default', 'via', network.at(at, 1))
    }
  } catch (error) {
    dispose()
    throw error
  }
  return {
    hubAddress: (machine) => network.at(machine, 1),
    atHub: within(hub),
    at: (machine) => within(outer[machine] ?? ''),
    [Symbol.dispose]: dispose,
  }
}

/** nsenter(1) execs the command, so there is no extra process. */
const within = (name: string): string[] => ['nsenter', `--net=/run/netns/${name}`]

function ip(...args: readonly string[]): void {
  const { status, stderr, error } = spawnSync('ip', args, { encoding: 'utf8' })
  if (error !== undefined) throw error
  if (status !== 0) throw new Error(`ip ${args.join(' ')}: ${stderr.trim()}`)
}
