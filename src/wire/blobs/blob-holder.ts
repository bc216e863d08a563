/** Who keeps a blob from being evicted, apart from pins. A blob with several holders counts for the first. */
import * as z from 'zod'

export const BlobHolder = z.enum([
  'images',
  'jobs',
  'requests',
  'clients',
  'logs',
  'transfers',
  'results',
])
export type BlobHolder = z.infer<typeof BlobHolder>
