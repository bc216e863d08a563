/** `mesh wait`: follows a request that was submitted before, as `mesh submit` does. */
import { resolve } from 'node:path'
import { EXIT } from '../../base/errors.ts'
import { OutputHold } from '../../client/submit/output-hold.ts'
import { RequestView } from '../../wire/api/api.ts'
import { FOLLOW_RECONNECT_TIMEOUT_MS, openClient } from '../../client/api/client.ts'
import { fetchBuildReport } from '../../client/api/fetch-report.ts'
import { statsLines } from '../../compile/build/stats.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import { printLines, type Context } from '../../client/invocation/context.ts'
import { fetchOrRebuildOutputs, writeRequestResult, followWithProgress } from '../submit/follow.ts'
import { checkReplaceable } from '../../client/outputs/output-directory.ts'
import { OutputDownloadNotifier } from '../progress/outputs-notice.ts'
import { isBuild } from '../../views/build.ts'
import { fetchComparison } from '../sets/set-options.ts'
import { hasTextProgress, openProgress } from '../progress/progress.ts'

const EXIT_INTERRUPTED = 130
const STATS_ROWS = 5

export async function wait(context: Context, args: Arguments): Promise<number> {
  const out = args.text('out')
  if (out !== undefined) await checkReplaceable(resolve(context.cwd, out))
  using client = await openClient(context, args, { patienceMs: FOLLOW_RECONNECT_TIMEOUT_MS })
  const { id } = await client.call('GET /api/requests/{id}', RequestView, { id: args.operand(0) })
  await using hold = out === undefined ? undefined : new OutputHold(client, id)
  const progress = openProgress(context, args.text('progress'), 'leave')
  const following = { client, context, progress }
  const first = await followWithProgress(following, id, () => {
    progress.notice(`${id} continues; mesh cancel ${id} ends it`)
    context.leave(EXIT_INTERRUPTED)
  })
  using notice = new OutputDownloadNotifier(context.clock, progress)
  const fetched =
    first &&
    (out === undefined ? { request: first } : await fetchOrRebuildOutputs(following, first))
  if (fetched === undefined) {
    progress.finish(undefined)
    return EXIT.ok
  }
  const ended = fetched.request
  const exit = await writeRequestResult(following, args, fetched, {
    ...(out === undefined ? {} : { out }),
    read: notice.counting(client.blob),
    hold,
    compare: isBuild(ended) ? undefined : () => fetchComparison(client, id, { isExpected: false }),
  })
  const report = hasTextProgress(context, args) ? await fetchBuildReport(client, ended) : undefined
  if (report !== undefined) {
    const options = { style: context.stderr.style, width: context.stderr.columns() }
    const stats = { ...report, name: ended.name, requests: [] }
    await printLines(context.stderr, [
      '',
      ...statsLines(stats, options, STATS_ROWS, `mesh dashboard ${id}`),
    ])
  }
  return exit
}
