/** The sections of the configuration file, and the list of the settings that they declare. */
import * as z from 'zod'
import { AuditSettings } from './audit-settings.ts'
import { BootSettings } from './boot-settings.ts'
import { BucketSettings } from './bucket-settings.ts'
import { EndpointSettings } from './endpoint-settings.ts'
import { HaSettings } from './ha-settings.ts'
import { HttpSettings } from './http-settings.ts'
import { LogSettings, TraceSettings } from './log-settings.ts'
import { NixSettings } from './nix-settings.ts'
import { NodeSettings } from './node-settings.ts'
import { RegistrySettings } from './registry-settings.ts'
import { specsOf, type SettingSpec } from './setting.ts'
import { ShareSettings } from './share-settings.ts'
import { ShutdownSettings } from './shutdown-settings.ts'
import { StoreSettings } from './store-settings.ts'
import { TrustSettings } from './trust-settings.ts'
import { WorkerSettings } from './worker-settings.ts'

/** The configuration file; flags and environment variables set the same values. */
export const Settings = z.strictObject({
  node: NodeSettings.prefault({}),
  worker: WorkerSettings.prefault({}),
  store: StoreSettings.prefault({}),
  bucket: BucketSettings.prefault({}),
  nix: NixSettings.prefault({}),
  registries: RegistrySettings.prefault({}),
  audit: AuditSettings.prefault({}),
  shares: ShareSettings.prefault({}),
  trust: TrustSettings.prefault({}),
  http: HttpSettings.prefault({}),
  endpoint: EndpointSettings.prefault({}),
  ha: HaSettings.prefault({}),
  boot: BootSettings.prefault({}),
  log: LogSettings.prefault({}),
  traces: TraceSettings.prefault({}),
  shutdown: ShutdownSettings.prefault({}),
})
export type Settings = z.infer<typeof Settings>

/** Every setting with a flag, in the order of `--help`. Nested tables such as `[worker.owner]` have no flags. */
export const SETTINGS: readonly SettingSpec[] = Object.entries(Settings.shape).flatMap(
  ([section, schema]) => specsOf(section, schema.unwrap()),
)

export function configSchema(): z.core.JSONSchema.JSONSchema {
  return z.toJSONSchema(Settings, { io: 'input' })
}
