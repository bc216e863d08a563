/** An output stream that discards everything. */
import type { Output } from '../../src/client/invocation/context.ts'

export const SILENT: Output = {
  write: () => Promise.resolve(),
  isTty: false,
  columns: () => undefined,
  rows: () => undefined,
  style: { colour: false, unicode: false },
  onResize: () => undefined,
}
