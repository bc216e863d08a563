/** The commands that manage this node's disk usage: du and gc. */
import { MeshError } from '../../base/errors.ts'
import { parseSize } from '../../base/units.ts'
import { GcReport, Storage } from '../../wire/blobs/storage.ts'
import { openClient } from '../../client/api/client.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import {
  printWrapped,
  printJson,
  printLines,
  type Context,
} from '../../client/invocation/context.ts'
import { gcLines, storageLines } from '../views/storage-views.ts'

export async function du(context: Context, args: Arguments): Promise<number> {
  using client = await openClient(context, args)
  const storage = await client.call('GET /api/storage', Storage)
  if (args.flag('json')) await printJson(context.stdout, storage)
  else await printWrapped(context.stdout, storageLines(storage, context.stdout.style))
  return 0
}

export async function gc(context: Context, args: Arguments): Promise<number> {
  const text = args.text('free')
  const freeBytes = text === undefined ? undefined : parseSize(text)
  if (text !== undefined && freeBytes === undefined)
    throw new MeshError(
      'MESH0002',
      `mesh gc: --free ${JSON.stringify(text)} is no size such as "20 GiB"`,
    )
  using client = await openClient(context, args)
  const report = await client.call('POST /api/gc', GcReport, {
    body: {
      dryRun: args.flag('dry-run'),
      ...(freeBytes === undefined ? {} : { freeBytes }),
    },
  })
  if (args.flag('json')) await printJson(context.stdout, report)
  else await printLines(context.stdout, gcLines(report))
  return 0
}
