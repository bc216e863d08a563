/** Says where the inputs of a request's jobs came from. */
import { formatSize } from '../base/units.ts'
import type { BytesByOrigin } from '../wire/api/api.ts'

/** Returns undefined if the jobs had no inputs, and the root has transferred nothing. */
export function inputBytesText({ peer, mirror, local, root }: BytesByOrigin): string | undefined {
  const origins = [
    [peer, 'from peers'],
    [mirror, 'from mirrors'],
    [local, "from the workers' own stores"],
  ] as const
  const inputs = origins.flatMap(([size, how]) => (size > 0 ? [`${formatSize(size)} ${how}`] : []))
  const parts = inputs.length > 0 ? [inputs.join(', ')] : []
  // The root counts both directions, and not by request.
  if (root > 0) parts.push(`the root transferred ${formatSize(root)} for all requests in that time`)
  return parts.length > 0 ? parts.join('; ') : undefined
}
