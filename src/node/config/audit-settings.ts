/** The `[audit]` configuration section: how many finished jobs are rebuilt for comparison. */
import * as z from 'zod'
import { parsePercent } from './config-values.ts'
import { checked, written } from './setting-schemas.ts'
import { setting } from './setting.ts'

export const AuditSettings = z.strictObject({
  share: setting({
    flag: '--audit SHARE',
    env: 'MESH_AUDIT',
    schema: written(
      (text) => parsePercent(text) !== undefined,
      'a percentage from 0% to 100% such as "5%"',
    ).default('0%'),
    help: 'share of finished jobs that idle nodes rebuild to compare the results',
    meaning:
      "share of this coordinator's finished jobs that idle nodes rebuild for comparison: see `mesh audit builds`",
    toConfig: (text) => ({
      /** A fraction from 0 to 1. */
      auditShare: checked(parsePercent(text)),
    }),
  }),
})
