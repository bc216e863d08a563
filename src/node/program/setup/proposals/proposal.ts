/** A proposed value for one configuration setting, with its reason. */
import { formatSize } from '../../../../base/units.ts'

export type SettingValue = string | number | boolean | readonly string[]

export interface ProposedSetting {
  /** A node setting such as `worker.cpus`, or advice for derivations such as `needs.memory`. */
  readonly setting: string
  readonly value: SettingValue
  /** Why this value is proposed: one sentence without a full stop. */
  readonly reason: string
}

export const GIB = 1024 ** 3
export const MIB = 1024 ** 2

/** Rounds a size down to a readable value, formatted for the configuration file. */
export function roundSize(bytes: number): string {
  if (bytes >= 16 * GIB) return formatSize(Math.floor(bytes / GIB) * GIB)
  if (bytes >= 2 * GIB) return `${Math.floor((bytes / GIB) * 10) / 10} GiB`
  const step = bytes >= 256 * MIB ? 64 * MIB : MIB
  const mib = Math.max(1, (Math.floor(bytes / step) * step) / MIB)
  return mib % 512 === 0 ? `${mib / 1024} GiB` : `${mib} MiB`
}

/** Returns whether the proposal is advice for derivations rather than a node setting. */
export const isDerivationAdvice = ({ setting }: ProposedSetting): boolean =>
  setting.startsWith('needs.')
