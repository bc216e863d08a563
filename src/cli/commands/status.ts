/** `mesh status`: a one-screen summary of this node and the mesh. */
import { Status } from '../../wire/api/api.ts'
import { openClient } from '../../client/api/client.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import {
  printWrapped,
  printJson,
  printLines,
  type Context,
} from '../../client/invocation/context.ts'
import { statusLines } from '../views/query-views.ts'

export async function status(context: Context, args: Arguments): Promise<number> {
  using client = await openClient(context, args)
  const answer = await client.call('GET /api/status', Status)
  if (!client.isHere)
    (answer.notices ??= []).push(
      `this machine runs no node, so its inputs and outputs cross "${answer.name}": to send them straight to the workers, join with the line of mesh token create --role client`,
    )
  if (args.flag('json')) await printJson(context.stdout, answer)
  else {
    const { stdout } = context
    // Wrap only the first line. The others contain commands to copy, which inserted line breaks would split.
    const [head = '', ...rest] = statusLines(answer, stdout.style)
    await printWrapped(stdout, [head])
    await printLines(stdout, rest)
  }
  return 0
}
