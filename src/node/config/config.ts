/** What a daemon is told at its start, as the rest of it reads it: parsed, with all defaults. */
import { parseDuration, parseSize } from '../../base/units.ts'
import type { Role } from '../../wire/trust/roles.ts'
import type { PolicySettings } from './policy.ts'
import { bucketConfigOf, type BucketConfig } from './bucket-settings.ts'
import { proxiesIn, type ConfigIo, type Env } from './config-io.ts'
import {
  parseHostPort,
  parsePercent,
  type HostPort,
  dialMultiaddr,
  listenMultiaddrs,
} from './config-values.ts'
import { endpointConfigOf, type EndpointConfig } from './endpoint-settings.ts'
import { haConfigOf, type HaConfig } from './ha-settings.ts'
import type { DeclaredImage } from './image-settings.ts'
import type { FilledSettings } from './machine-defaults.ts'
import type { SettingValues } from './mesh-wide.ts'
import { policyConfigOf } from './policy-settings.ts'
import { registryConfigOf, type RegistryConfig } from './registry-settings.ts'
import type { Settings } from './settings.ts'
import { shareConfigOf, type ShareConfig } from './share-settings.ts'
import { trustConfigOf, type TrustConfig } from './trust-settings.ts'

/** The resolved settings of one daemon. */
export interface Config {
  /** Absolute path of the directory of all that the node keeps. */
  readonly data: string
  readonly name: string
  /** Multiaddrs; empty for a node that only dials out. */
  readonly listen: readonly string[]
  /** Absent for a node that serves no HTTP over TCP. */
  readonly http?: HostPort
  /** Variables that name the proxies of this machine. */
  readonly proxies: Readonly<Record<string, string>>
  /** Whoever reaches the HTTP port reads blobs, without TLS and without a token. */
  readonly httpOpen: boolean
  /** The origin at which browsers reach that port through a reverse proxy. */
  readonly httpUrl: string | undefined
  /** Undefined for a node that serves caches and remote execution only to its own machine. */
  readonly endpoint: EndpointConfig | undefined
  /** For roots that share their state in etcd. */
  readonly ha: HaConfig
  /** Multiaddrs in the order of preference; empty for the root of a mesh. */
  readonly parents: readonly string[]
  readonly roles: readonly Role[]
  /** For builds; absent for all that the process may use. */
  readonly cpus?: number
  readonly memoryBytes?: number
  /** How much of that is for builds, and when. */
  readonly policy: PolicySettings
  /** Where the machine is looked at, absolute; `/` but in a container. */
  readonly machineRoot: string
  /** Base URLs, each with a slash at its end. */
  readonly mirrors: readonly string[]
  readonly bucket: BucketConfig | undefined
  /** Binary caches of Nix, each with a slash at its end, and the keys that they sign with. */
  readonly upstreams: { readonly urls: readonly string[]; readonly keys: readonly string[] }
  /** Signs what Nix is told, instead of the key of the node. */
  readonly nixSecretKeyFile: string | undefined
  /** The most that the store may use; undefined: what the disk has. */
  readonly quotaBytes: number | undefined
  /** What is left free on the disk of the store; undefined: a share of the disk. */
  readonly floorBytes: number | undefined
  /** The same as a part of the disk. */
  readonly floorShare: number | undefined
  /** How long logs of builds are kept, and how much of them; undefined: a share of the disk. */
  readonly keepLogsMs: number
  readonly keepLogsBytes: number | undefined
  /** Peers that are admitted without a certificate; `loopback` when none were named: this user's on this machine. */
  readonly allow: readonly string[] | 'any' | 'loopback'
  /** Where there is a token to join by at the first start. */
  readonly joinTokenFile: string | undefined
  /** Absolute path of a second socket, for a group. */
  readonly sharedSocket: string | undefined
  /** `host`: no walls around builds even where there could be some; they are then unsealed. `vm`: only virtual machines. */
  readonly isolation: 'auto' | 'host' | 'vm'
  /** `kernelRoots` are the directories with the node's own kernels; empty for the machine itself. */
  readonly vm: { readonly isWanted: boolean; readonly kernelRoots: readonly string[] }
  /** Absolute paths of programs that are asked before an attempt begins. */
  readonly checks: readonly string[]
  /** Programs that tell facts of the machine. */
  readonly facts: readonly string[]
  /** Files and trees of the host whose changes do not invalidate cached results. */
  readonly ignoreChanges: readonly string[]
  /** Names of its own that derivations may require; with `-`: of the probes, not to be offered. */
  readonly features: readonly string[]
  /** The only systems that builds may be for; undefined: all whose programs run here. */
  readonly systems: readonly string[] | undefined
  /** Directories of this machine that are images. */
  readonly images: readonly DeclaredImage[]
  /** Where a root pulls images from. */
  readonly registries: RegistryConfig
  /** Of the finished jobs of this owner those that are built again on idle nodes, from 0 to 1. */
  readonly auditShare: number
  /** Of an owner: where the traces of its requests go. */
  readonly otlp: string | undefined
  /** Of an owner: how its nodes are divided among users. */
  readonly shares: ShareConfig
  /** Of a root: what it says to its mesh. */
  readonly trust: TrustConfig
  /** The mesh-wide settings that were given explicitly. A root applies `MeshSettings`, which decides what they change. */
  readonly meshWide: SettingValues
  readonly log: { readonly level: Settings['log']['level']; readonly format: 'json' | 'pretty' }
  readonly drainDeadlineMs: number
  /** Where machines are answered that start from the network; undefined: none are. */
  readonly boot:
    | { readonly address: string; readonly port: number; readonly loaders: string }
    | undefined
}

function bootOf({ listen, loaders }: FilledSettings['boot']): Config['boot'] {
  if (listen === undefined) return undefined
  const { host = listen, port = BOOT_PORT } = parseHostPort(listen) ?? {}
  return { address: host, port, loaders }
}

/** Where a port is not named. */
const BOOT_PORT = 7422

const withSlash = (url: string): string => (url.endsWith('/') ? url : `${url}/`)

export function configOf(
  {
    node,
    worker,
    store,
    bucket,
    nix,
    registries,
    audit,
    shares,
    trust,
    http,
    endpoint,
    ha,
    boot,
    log,
    traces,
    shutdown,
  }: FilledSettings,
  env: Env,
  io: ConfigIo,
): Omit<Config, 'meshWide'> {
  const { cpus } = worker
  const memoryBytes = parseSize(worker.memory)
  return {
    data: node.data,
    name: node.name,
    listen: node.listen.flatMap(listenMultiaddrs),
    ...(http.listen === 'none' ? {} : { http: checked(parseHostPort(http.listen)) }),
    httpOpen: http.open,
    proxies: proxiesIn(env),
    httpUrl: http.url && new URL(http.url).origin,
    endpoint: endpointConfigOf(endpoint),
    ha: haConfigOf(ha),
    boot: bootOf(boot),
    parents: node.parents.map(dialMultiaddr),
    roles: node.roles,
    ...(cpus === 'auto' ? {} : { cpus }),
    ...(memoryBytes === undefined ? {} : { memoryBytes }),
    quotaBytes: parseSize(store.quota),
    floorBytes: parseSize(store.free),
    floorShare: parsePercent(store.free),
    keepLogsMs: checked(parseDuration(store['keep-logs'])),
    keepLogsBytes: parseSize(store['keep-logs-size']),
    mirrors: store.mirrors.map(withSlash),
    bucket: bucketConfigOf(bucket, env),
    upstreams: { urls: nix.upstreams.map(withSlash), keys: nix.keys },
    nixSecretKeyFile: nix['secret-key-file'],
    allow: node.allow?.includes('any') ? 'any' : (node.allow ?? 'loopback'),
    joinTokenFile: node['join-token-file'],
    sharedSocket: node['shared-socket'],
    policy: policyConfigOf(worker),
    machineRoot: worker['machine-root'],
    isolation: worker.isolation,
    vm: { isWanted: worker.vm || worker.isolation === 'vm', kernelRoots: worker['vm-kernels'] },
    checks: worker.checks,
    facts: worker.facts,
    ignoreChanges: worker['ignore-changes'],
    features: worker.features,
    systems: worker.systems,
    images: worker.image,
    registries: registryConfigOf(registries),
    auditShare: checked(parsePercent(audit.share)),
    otlp: traces.otlp,
    shares: shareConfigOf(shares),
    trust: trustConfigOf(trust),
    log: {
      level: log.level,
      format: log.format === 'auto' ? (io.isTty ? 'pretty' : 'json') : log.format,
    },
    drainDeadlineMs: checked(parseDuration(shutdown.deadline)),
  }
}

/** What the schema has checked already. */
function checked<T>(value: T | undefined): T {
  if (value === undefined) throw new Error('the schema let a wrong value pass')
  return value
}
