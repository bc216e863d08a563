/** The daemon's configuration, parsed and with defaults applied. */
import { parseDuration, parseSize } from '../../base/units.ts'
import type { Role } from '../../wire/trust/roles.ts'
import type { PolicySettings } from './policy.ts'
import { bucketConfigOf, type BucketConfig } from './bucket-settings.ts'
import { proxyVariablesIn, type ConfigIo, type Env } from './config-io.ts'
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
import type { SettingsWithDefaults } from './machine-defaults.ts'
import type { SettingValues } from './mesh-wide.ts'
import { policyConfigOf } from './policy-settings.ts'
import { registryConfigOf, type RegistryConfig } from './registry-settings.ts'
import type { Settings } from './settings.ts'
import { shareConfigOf, type ShareConfig } from './share-settings.ts'
import { trustConfigOf, type TrustConfig } from './trust-settings.ts'

export interface Config {
  /** Absolute path of the node's data directory. */
  readonly data: string
  readonly name: string
  /** Multiaddrs to listen on; empty for a node that only dials out. */
  readonly listen: readonly string[]
  /** Address of the HTTP server; absent if the node serves no HTTP over TCP. */
  readonly http?: HostPort
  /** Set if joining, and not a setting, opened the HTTP port. It then shows metrics only to members. */
  readonly isHttpForMembers?: boolean
  /** This machine's proxy environment variables. */
  readonly proxies: Readonly<Record<string, string>>
  /** Whether anyone may read blobs from the HTTP port, without TLS or a token. */
  readonly httpOpen: boolean
  /** The origin at which browsers reach the HTTP port through a reverse proxy. */
  readonly httpUrl: string | undefined
  /** Settings for serving caches and remote execution to other machines; undefined if disabled. */
  readonly endpoint: EndpointConfig | undefined
  /** High-availability settings, for roots that share their state in etcd. */
  readonly ha: HaConfig
  /** Multiaddrs of the parent nodes, in order of preference; empty for the root. */
  readonly parents: readonly string[]
  readonly roles: readonly Role[]
  /** Number of CPUs for builds. Defaults to all CPUs available to the process. */
  readonly cpus?: number
  readonly memoryBytes?: number
  /** How much of the CPUs and memory builds may use, and when. */
  readonly policy: PolicySettings
  /** Absolute path under which the host's state is read; `/` except in a container. */
  readonly machineRoot: string
  /** Base URLs of the mirrors, with trailing slashes. */
  readonly mirrors: readonly string[]
  readonly bucket: BucketConfig | undefined
  /** Upstream Nix binary caches: URLs with trailing slashes, and their public keys. */
  readonly upstreams: {
    readonly urls: readonly string[]
    readonly keys: readonly string[]
    readonly isStrict: boolean
  }
  /** Key file for signing responses to Nix, used instead of the node's key. */
  readonly nixSecretKeyFile: string | undefined
  /** Maximum size of the store. If undefined, only the disk limits it. */
  readonly quotaBytes: number | undefined
  /** Space to keep free on the store's disk. Defaults to a fraction of the disk. */
  readonly floorBytes: number | undefined
  /** Space to keep free, as a fraction of the disk. */
  readonly floorShare: number | undefined
  /** Retention limits for build logs. The size limit defaults to a fraction of the disk. */
  readonly keepLogsMs: number
  readonly keepLogsBytes: number | undefined
  /** Peers admitted without a certificate. The default, `loopback`, admits this user's nodes on this machine. */
  readonly allow: readonly string[] | 'any' | 'loopback'
  /** File with the token for joining a mesh on first start. */
  readonly joinTokenFile: string | undefined
  /** Absolute path of a second API socket, accessible to a Unix group. */
  readonly sharedSocket: string | undefined
  /** `host` disables the sandbox even if it is available, so builds are not hermetic. `vm` allows only VMs. */
  readonly isolation: 'auto' | 'host' | 'vm'
  /** VM isolation settings. `kernelRoots` lists directories to search for guest kernels; empty means the host's. */
  readonly vm: { readonly isWanted: boolean; readonly kernelRoots: readonly string[] }
  /** Absolute paths of health check programs that run before an attempt starts. */
  readonly checks: readonly string[]
  /** Programs that report properties of the machine. */
  readonly facts: readonly string[]
  /** Files and trees of the host whose changes do not invalidate cached results. */
  readonly ignoreChanges: readonly string[]
  /** Custom features that derivations may require. A `-` prefix disables a detected feature. */
  readonly features: readonly string[]
  /** The systems to build for. Defaults to all whose programs run on this machine. */
  readonly systems: readonly string[] | undefined
  /** Local directories that are offered as images. */
  readonly images: readonly DeclaredImage[]
  /** Where a root pulls images from. */
  readonly registries: RegistryConfig
  /** Fraction (0 to 1) of this coordinator's finished jobs that are rebuilt on idle nodes as an audit. */
  readonly auditShare: number
  /** OTLP endpoint to which a coordinator exports request traces. */
  readonly otlp: string | undefined
  /** How a coordinator divides its nodes among users. */
  readonly shares: ShareConfig
  /** The trust policy that a root publishes to its mesh. */
  readonly trust: TrustConfig
  /** The mesh-wide settings that this node's configuration sets explicitly. A root passes them to `MeshSettings`. */
  readonly meshWide: SettingValues
  readonly log: { readonly level: Settings['log']['level']; readonly format: 'json' | 'pretty' }
  readonly drainDeadlineMs: number
  /** Settings of the network boot server; undefined if it is disabled. */
  readonly boot:
    | { readonly address: string; readonly port: number; readonly loaders: string }
    | undefined
}

function bootOf({ listen, loaders }: SettingsWithDefaults['boot']): Config['boot'] {
  if (listen === undefined) return undefined
  const { host = listen, port = BOOT_PORT } = parseHostPort(listen) ?? {}
  return { address: host, port, loaders }
}

/** Default port of the network boot server. */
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
  }: SettingsWithDefaults,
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
    proxies: proxyVariablesIn(env),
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
    upstreams: {
      urls: nix.upstreams.map(withSlash),
      keys: nix.keys,
      isStrict: nix['strict-upstreams'],
    },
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

/** Unwraps a value that the schema has already validated. */
function checked<T>(value: T | undefined): T {
  if (value === undefined) throw new Error('the schema let a wrong value pass')
  return value
}
