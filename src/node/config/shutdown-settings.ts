/** The `[shutdown]` configuration section: how the daemon stops. */
import * as z from 'zod'
import { parseDuration } from '../../base/units.ts'
import { checked, written } from './setting-schemas.ts'
import { setting } from './setting.ts'

/** About 24 days. */
const DRAIN_MS_MAX = 2 ** 31 - 1

export const ShutdownSettings = z.strictObject({
  deadline: setting({
    flag: '--drain-deadline TIME',
    env: 'MESH_DRAIN_DEADLINE',
    schema: written(
      (text) => (parseDuration(text) ?? Infinity) <= DRAIN_MS_MAX,
      'a duration up to 24d such as "30s"',
    ).default('30s'),
    help: 'how long builds and the hand-over may take after SIGTERM',
    toConfig: (text) => ({ drainDeadlineMs: checked(parseDuration(text)) }),
  }),
})
