/** The `[log]` and `[traces]` configuration sections: what the daemon reports about its work. */
import * as z from 'zod'
import type { ConfigIo } from './config-io.ts'
import { HttpUrl } from './setting-schemas.ts'
import { fieldsOf, setting, type FieldsOf } from './setting.ts'

const LOG_LEVELS = ['fatal', 'error', 'warn', 'info', 'debug', 'trace'] as const

export const LogSettings = z.strictObject({
  level: setting({
    flag: '--log-level LEVEL',
    env: 'MESH_LOG_LEVEL',
    schema: z.enum(LOG_LEVELS).default('info'),
    help: LOG_LEVELS.join(', '),
    toConfig: (level) => ({ level }),
  }),
  format: setting({
    flag: '--log-format FORMAT',
    env: 'MESH_LOG_FORMAT',
    schema: z.enum(['auto', 'json', 'pretty']).default('auto'),
    help: 'json, pretty, or auto: pretty on a terminal',
    meaning: '`json`, `pretty`, or `auto`: pretty when stderr is a terminal',
  }),
})

export const TraceSettings = z.strictObject({
  otlp: setting({
    flag: '--otlp URL',
    env: 'OTEL_EXPORTER_OTLP_ENDPOINT',
    schema: HttpUrl.optional(),
    help: 'OpenTelemetry collector that receives a trace of each request',
    meaning:
      'OpenTelemetry collector that the root sends finished requests to: see [traces](dashboard.md#traces)',
    toConfig: (otlp) => ({ otlp }),
  }),
})

export interface LogConfig extends FieldsOf<typeof LogSettings> {
  readonly format: 'json' | 'pretty'
}

export function logConfigOf(settings: z.infer<typeof LogSettings>, { isTty }: ConfigIo): LogConfig {
  const { format } = settings
  return {
    ...fieldsOf(LogSettings, settings),
    format: format === 'auto' ? (isTty ? 'pretty' : 'json') : format,
  }
}
