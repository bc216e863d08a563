/**
 * Network namespaces on one switch, with optional rate limits in both directions. With few cores, an unlimited transfer
 * would measure the CPUs instead of the network.
 */
import { spawnSync } from 'node:child_process'

export interface Lan extends Disposable {
  address(host: number): string
  /** Returns a command prefix that runs a command on the host. */
  at(host: number): readonly string[]
  /** Command prefix for the switch, which has the devices `bridge`, `port0`, `port1` and so on. */
  readonly atSwitch: readonly [string, string]
  /** Blocks inbound connections to the host, as NAT would, except from the hosts of its own site. */
  hide(host: number, site?: readonly number[]): void
  unhide(host: number): void
  /** Partitions two groups of hosts, silently dropping their packets. */
  part(some: readonly number[], others: readonly number[]): void
  /** Heals the partition. */
  join(): void
  /** Takes the host's link down, or brings it up with the address of host number `as`. */
  unplug(host: number): void
  plug(host: number, as?: number): void
  /** Sends a signal to all processes of the host. */
  signal(host: number, signal: NodeJS.Signals): void
  /** Changes the rate at which the host sends. */
  limitUpload(host: number, mbitPerS: number): void
  /** Returns the bytes that the host has sent, including headers. */
  sentBytes(host: number): number
}

/** Creates the network. Needs root; throws the error of ip(8) or tc(8) on failure. */
export function openLan(options: { readonly hosts: number; readonly mbitPerS?: number }): Lan {
  const name = (what: string | number): string => `mesh-${process.pid}-lan-${what}`
  const made: string[] = []
  const dispose = (): void => {
    for (const one of made) spawnSync('ip', ['netns', 'del', one])
  }
  const add = (namespace: string): void => {
    command('ip', 'netns', 'add', namespace)
    made.push(namespace)
    command('ip', '-n', namespace, 'link', 'set', 'lo', 'up')
  }
  const lan = name('switch')
  try {
    add(lan)
    command('ip', '-n', lan, 'link', 'add', 'bridge', 'type', 'bridge')
    command('ip', '-n', lan, 'link', 'set', 'bridge', 'up')
    for (let host = 0; host < options.hosts; host++) {
      const outer = `port${host}`
      add(name(host))
      command(
        ...['ip', '-n', lan, 'link', 'add', outer, 'type', 'veth'],
        ...['peer', 'name', 'eth0', 'netns', name(host)],
      )
      command('ip', '-n', lan, 'link', 'set', outer, 'master', 'bridge', 'up')
      command('ip', '-n', name(host), 'addr', 'add', `${addressOf(host)}/16`, 'dev', 'eth0')
      command('ip', '-n', name(host), 'link', 'set', 'eth0', 'up')
      if (options.mbitPerS === undefined) continue
      limitRate(lan, outer, options.mbitPerS)
      limitRate(name(host), 'eth0', options.mbitPerS)
    }
  } catch (error) {
    dispose()
    throw error
  }
  const parted = new Set<number>()
  return {
    address: addressOf,
    hide: (host, site = []) =>
      rules(
        name(host),
        `table inet meshnat {
          chain in {
            type filter hook input priority 0; policy drop;
            iif lo accept
            ${site.map((other) => `ip saddr ${addressOf(other)} accept`).join('\n')}
            ct state established,related accept
          }
        }`,
      ),
    unhide: (host) => rules(name(host), 'delete table inet meshnat'),
    part(some, others) {
      const list = others.map(addressOf).join(', ')
      for (const host of some) {
        parted.add(host)
        rules(
          name(host),
          `table inet meshpart {
            chain in {
              type filter hook input priority -1;
              ip saddr { ${list} } drop
            }
            chain out {
              type filter hook output priority -1;
              ip daddr { ${list} } drop
            }
          }`,
        )
      }
    },
    join() {
      for (const host of parted) rules(name(host), 'delete table inet meshpart')
      parted.clear()
    },
    signal(host, signal) {
      const pids = command('ip', 'netns', 'pids', name(host)).split('\n').filter(Boolean)
      // Some of them may have ended by now, so the exit code does not count.
      spawnSync('kill', ['-s', signal, ...pids])
    },
    unplug(host) {
      command('ip', '-n', name(host), 'link', 'set', 'eth0', 'down')
      command('ip', '-n', name(host), 'addr', 'flush', 'dev', 'eth0')
    },
    plug(host, as = host) {
      command('ip', '-n', name(host), 'addr', 'add', `${addressOf(as)}/16`, 'dev', 'eth0')
      command('ip', '-n', name(host), 'link', 'set', 'eth0', 'up')
    },
    at: (host) => ['nsenter', `--net=/run/netns/${name(host)}`],
    atSwitch: ['nsenter', `--net=/run/netns/${lan}`],
    limitUpload: (host, mbitPerS) => limitRate(name(host), 'eth0', mbitPerS),
    sentBytes: (host) => {
      const links: unknown = JSON.parse(
        command('ip', '-n', name(host), '-j', '-s', 'link', 'show', 'eth0'),
      )
      return Number(/"tx":\{"bytes":(\d+)/.exec(JSON.stringify(links))?.[1])
    },
    [Symbol.dispose]: dispose,
  }
}

function limitRate(namespace: string, device: string, mbitPerS: number): void {
  command(
    ...['tc', '-n', namespace, 'qdisc', 'replace', 'dev', device, 'root', 'tbf'],
    ...['rate', `${mbitPerS}mbit`, 'burst', '256k', 'latency', '100ms'],
  )
}

function rules(namespace: string, text: string): void {
  const { status, stderr, error } = spawnSync(
    'ip',
    ['netns', 'exec', namespace, 'nft', '-f', '-'],
    { input: text, encoding: 'utf8' },
  )
  if (error !== undefined) throw error
  if (status !== 0) throw new Error(`nft in ${namespace}: ${stderr.trim()}`)
}

const addressOf = (host: number): string => `10.232.${host >> 7}.${(host & 127) + 1}`

function command(...[program = '', ...args]: readonly string[]): string {
  const { status, stdout, stderr, error } = spawnSync(program, args, { encoding: 'utf8' })
  if (error !== undefined) throw error
  if (status !== 0) throw new Error(`${program} ${args.join(' ')}: ${stderr.trim()}`)
  return stdout
}
