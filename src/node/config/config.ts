/**
 * The daemon's configuration, parsed and with defaults applied.
 *
 * A setting's declaration supplies its fields, either to `Config` itself or to the object of its section. This file adds
 * only what depends on the machine or on several settings.
 */
import type { Role } from '../../wire/trust/roles.ts'
import { AuditSettings } from './audit-settings.ts'
import { bootConfigOf, type BootConfig } from './boot-settings.ts'
import { bucketConfigOf, type BucketConfig } from './bucket-settings.ts'
import { downloadVariablesIn, type DownloadVariables } from '../../nix/builds/download-variables.ts'
import { proxyVariablesIn, type ConfigIo, type Env } from './config-io.ts'
import { endpointConfigOf, type EndpointConfig } from './endpoint-settings.ts'
import { haConfigOf, type HaConfig } from './ha-settings.ts'
import { HttpSettings } from './http-settings.ts'
import type { DeclaredImage } from './image-settings.ts'
import { logConfigOf, TraceSettings, type LogConfig } from './log-settings.ts'
import type { SettingsWithDefaults } from './machine-defaults.ts'
import type { SettingValues } from './mesh-wide.ts'
import { NixSettings, upstreamConfigOf, type UpstreamConfig } from './nix-settings.ts'
import { NodeSettings } from './node-settings.ts'
import { policyConfigOf } from './policy-settings.ts'
import type { PolicySettings } from './policy.ts'
import { registryConfigOf, type RegistryConfig } from './registry-settings.ts'
import { fieldsOf, type FieldsOf } from './setting.ts'
import { shareConfigOf, type ShareConfig } from './share-settings.ts'
import { ShutdownSettings } from './shutdown-settings.ts'
import { StoreSettings } from './store-settings.ts'
import { trustConfigOf, type TrustConfig } from './trust-settings.ts'
import { WorkerSettings } from './worker-settings.ts'

export interface Config
  extends
    FieldsOf<typeof NodeSettings>,
    FieldsOf<typeof WorkerSettings>,
    FieldsOf<typeof StoreSettings>,
    FieldsOf<typeof NixSettings>,
    FieldsOf<typeof AuditSettings>,
    FieldsOf<typeof HttpSettings>,
    FieldsOf<typeof TraceSettings>,
    FieldsOf<typeof ShutdownSettings> {
  /** Absolute path of the node's data directory. */
  readonly data: string
  readonly name: string
  readonly roles: readonly Role[]
  /** Set if joining, and not a setting, opened the HTTP port. It then shows metrics only to members. */
  readonly isHttpForMembers?: boolean
  /** Set for the node of `--standalone`. Its default quota applies only when it stops. */
  readonly privateNode?: { readonly hasDefaultQuota: boolean }
  /** This machine's proxy environment variables. */
  readonly proxies: Readonly<Record<string, string>>
  readonly downloadVariables: DownloadVariables
  /** How much of the CPUs and memory builds may use, and when. */
  readonly policy: PolicySettings
  /** VM isolation settings. `kernelRoots` lists directories to search for guest kernels; empty means the host's. */
  readonly vm: { readonly isWanted: boolean; readonly kernelRoots: readonly string[] }
  /** Local directories that are offered as images. */
  readonly images: readonly DeclaredImage[]
  readonly bucket: BucketConfig | undefined
  /** Upstream binary caches of Nix and Guix. */
  readonly upstreams: UpstreamConfig
  /** Where a root pulls images from. */
  readonly registries: RegistryConfig
  /** How a coordinator divides its nodes among users. */
  readonly shares: ShareConfig
  /** The trust policy that a root publishes to its mesh. */
  readonly trust: TrustConfig
  /** Settings for serving caches and remote execution to other machines; undefined if disabled. */
  readonly endpoint: EndpointConfig | undefined
  /** High-availability settings, for roots that share their state in etcd. */
  readonly ha: HaConfig
  /** Settings of the network boot server; undefined if it is disabled. */
  readonly boot: BootConfig | undefined
  readonly log: LogConfig
  /** The mesh-wide settings that this node's configuration sets explicitly. A root passes them to `MeshSettings`. */
  readonly meshWide: SettingValues
}

export function configOf(
  settings: SettingsWithDefaults,
  env: Env,
  io: ConfigIo,
): Omit<Config, 'meshWide'> {
  const { node, worker } = settings
  return {
    ...fieldsOf(NodeSettings, node),
    ...fieldsOf(WorkerSettings, worker),
    ...fieldsOf(StoreSettings, settings.store),
    ...fieldsOf(NixSettings, settings.nix),
    ...fieldsOf(AuditSettings, settings.audit),
    ...fieldsOf(HttpSettings, settings.http),
    ...fieldsOf(TraceSettings, settings.traces),
    ...fieldsOf(ShutdownSettings, settings.shutdown),
    data: node.data,
    name: node.name,
    roles: node.roles,
    proxies: proxyVariablesIn(env),
    downloadVariables: downloadVariablesIn(env),
    policy: policyConfigOf(worker),
    vm: { isWanted: worker.vm || worker.isolation === 'vm', kernelRoots: worker['vm-kernels'] },
    images: worker.image,
    bucket: bucketConfigOf(settings.bucket, env),
    upstreams: upstreamConfigOf(settings.nix),
    registries: registryConfigOf(settings.registries),
    shares: shareConfigOf(settings.shares),
    trust: trustConfigOf(settings.trust),
    endpoint: endpointConfigOf(settings.endpoint),
    ha: haConfigOf(settings.ha),
    boot: bootConfigOf(settings.boot),
    log: logConfigOf(settings.log, io),
  }
}
