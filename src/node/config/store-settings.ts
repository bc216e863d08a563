/** The `[store]` configuration section: where blobs come from, and how much of the disk blobs and logs may take. */
import * as z from 'zod'
import { parseDuration, parseSize } from '../../base/units.ts'
import { parsePercent, withSlash } from './config-values.ts'
import { ADDRESSES_MAX, checked, HttpUrl, written } from './setting-schemas.ts'
import { setting } from './setting.ts'

const KEEP_MS_MAX = 365 * 24 * 3600 * 1000

export const StoreSettings = z.strictObject({
  mirrors: setting({
    flag: '--mirror URL',
    env: 'MESH_MIRROR',
    schema: z.array(HttpUrl).max(ADDRESSES_MAX).default([]),
    help: 'base URL of an HTTP source of blobs',
    toConfig: (urls) => ({ mirrors: urls.map(withSlash) }),
  }),
  quota: setting({
    flag: '--quota SIZE',
    env: 'MESH_QUOTA',
    schema: written(
      (text) => text === 'none' || (parseSize(text) ?? 0) > 0,
      'a size such as "200 GiB", or "none"',
    ).default('none'),
    help: 'maximum size of the store (default: none)',
    meaning:
      'maximum size of the store; the least recently used blobs are [evicted](storage.md#full-disks-and-quotas) before it is reached',
    toConfig: (text) => ({ quotaBytes: parseSize(text) }),
  }),
  free: setting({
    flag: '--keep-free SIZE',
    env: 'MESH_KEEP_FREE',
    schema: written(
      (text) => text === 'auto' || parseSize(text) !== undefined || (parsePercent(text) ?? 1) < 1,
      'a size such as "20 GiB", a part of the disk such as "20%", or "auto"',
    ).default('auto'),
    help: 'disk space to keep free (default: auto, 5 % or 10 GiB)',
    meaning:
      "space to keep free on the store's disk, as a size or a percentage (`20%`); blobs are evicted for it, and if that is not enough the node takes no jobs",
    defaultText: '5 % of the disk or 10 GiB, whichever is more; at most a quarter',
    toConfig: (text) => ({
      /** At most one of these two is set, and neither for `auto`. */
      floorBytes: parseSize(text),
      floorShare: parsePercent(text),
    }),
  }),
  'keep-logs': setting({
    flag: '--keep-logs TIME',
    env: 'MESH_KEEP_LOGS',
    schema: written(
      (text) => (parseDuration(text) ?? 0) > 0 && (parseDuration(text) ?? 0) <= KEEP_MS_MAX,
      'a duration up to 365d such as "14d"',
    ).default('14d'),
    help: 'retention time of logs and kept build directories',
    meaning:
      'how long logs of builds, and directories kept with `--keep-failed`, are kept where they were built; see [logs.md](logs.md)',
    toConfig: (text) => ({ keepLogsMs: checked(parseDuration(text)) }),
  }),
  'keep-logs-size': setting({
    flag: '--keep-logs-size SIZE',
    env: 'MESH_KEEP_LOGS_SIZE',
    schema: written(
      (text) => text === 'auto' || (parseSize(text) ?? 0) > 0,
      'a size such as "10 GiB", or "auto"',
    ).default('auto'),
    help: 'their maximum total size (default: auto, up to 10 GiB)',
    defaultText: '`auto`: 5 % of the disk, at most 10 GiB',
    toConfig: (text) => ({ keepLogsBytes: parseSize(text) }),
  }),
})
