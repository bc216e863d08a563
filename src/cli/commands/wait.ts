/** `mesh wait`: follows a request that was submitted before, as `mesh submit` does. */
import { resolve } from 'node:path'
import { EXIT } from '../../base/errors.ts'
import { RequestView } from '../../wire/api.ts'
import { FOLLOW_PATIENCE_MS, openClient } from '../client/client.ts'
import type { Arguments } from '../invocation/command.ts'
import type { Context } from '../invocation/context.ts'
import { bringOutputs, conclude, follow } from '../submit/follow.ts'
import { checkWritable } from '../outputs/output-place.ts'
import { OutputsNotice } from '../progress/outputs-notice.ts'
import { openProgress } from '../progress/progress.ts'

const EXIT_INTERRUPTED = 130

export async function wait(context: Context, args: Arguments): Promise<number> {
  const out = args.text('out')
  if (out !== undefined) await checkWritable(resolve(context.cwd, out))
  using client = await openClient(context, args, { patienceMs: FOLLOW_PATIENCE_MS })
  const path = `/api/requests/${encodeURIComponent(args.operand(0))}`
  const { id } = await client.json(RequestView, path)
  const progress = openProgress(context, args.text('progress'), 'leave')
  const following = { client, context, progress }
  const first = await follow(following, id, () => {
    progress.notice(`${id} continues; mesh cancel ${id} ends it`)
    context.leave(EXIT_INTERRUPTED)
  })
  using notice = new OutputsNotice(context.clock, progress)
  const ended =
    first === undefined || out === undefined ? first : await bringOutputs(following, first)
  if (ended === undefined) {
    progress.finish(undefined)
    return EXIT.ok
  }
  return await conclude(following, args, ended, {
    ...(out === undefined ? {} : { out }),
    read: notice.counting(client.blob),
  })
}
