/** Warns right after a submit about derivations that no node can build, before they reach the queue. */
import { MeshError } from '../../base/errors.ts'
import { DryRun } from '../../wire/api/api.ts'
import type { Client } from '../../client/api/client.ts'
import { meshCommand, printableLine } from '../../client/text/style.ts'

/** Maximum number of unbuildable derivations that get their own warning. */
const TOLD_MAX = 5

export interface UnsatisfiableWarningOptions {
  /** Also reports jobs that are already queued, for when no progress display shows them. */
  readonly isAll: boolean
  /** Whether a queued job that no node can run fails at once, and the command prints that error. */
  readonly failsAtOnce: boolean
  readonly notice: (text: string) => void
}

/** Warns about the request's derivations that no node can run. Errors from the daemon are ignored. */
export async function warnIfUnsatisfiable(
  client: Client,
  request: string,
  { isAll, failsAtOnce, notice }: UnsatisfiableWarningOptions,
): Promise<void> {
  let answer: DryRun
  try {
    answer = await client.call('GET /api/requests/{id}/outlook', DryRun, {
      id: request,
      query: { if: 'hopeless' },
    })
  } catch (error) {
    // The coordinator may not have received the request yet.
    if (error instanceof MeshError) return
    throw error
  }
  const hopeless = new Set(answer.unsatisfiable)
  const isQueued = answer.derivations.some(
    ({ name, state }) => hopeless.has(name) && state === 'build',
  )
  if (failsAtOnce && isQueued) return
  const told = answer.derivations.filter(
    ({ name, state }) => hopeless.has(name) && (isAll || state === 'unknown'),
  )
  for (const { name, reason = 'no node matches' } of told.slice(0, TOLD_MAX))
    notice(
      `${name} cannot start anywhere: ${reason}  ${meshCommand(client.context.stderr.style, `why ${request}/${name}`)}`,
    )
  if (told.length > TOLD_MAX)
    notice(
      `the same applies to ${told.length - TOLD_MAX} more; to fail at once: mesh submit --no-wait`,
    )
  if (isAll && !failsAtOnce) for (const hint of answer.hints ?? []) notice(printableLine(hint))
}
