/** The commands that manage this node's disk usage: du, gc, pin, unpin. */
import * as z from 'zod'
import { MeshError } from '../../base/errors.ts'
import { formatSize, parseSize } from '../../base/units.ts'
import { cidOf, parseCid } from '../../wire/core/digest.ts'
import { GcReport, Pin, Storage } from '../../wire/blobs/storage.ts'
import { openClient } from '../../client/api/client.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import {
  printWrapped,
  printJson,
  printLines,
  type Context,
} from '../../client/invocation/context.ts'
import { ignoreNotFound } from '../../client/api/not-found.ts'
import { gcLines, pinLines, pinnedCid, storageLines } from '../views/storage-views.ts'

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

/** Pins a CID, or lists the pins if no CID is given. */
export async function pin(context: Context, args: Arguments): Promise<number> {
  const [cid] = args.operands
  using client = await openClient(context, args)
  if (cid === undefined) {
    const pins = await client.call('GET /api/pins', z.array(Pin))
    if (args.flag('json')) await printJson(context.stdout, pins.map(withCid))
    else
      await printLines(
        context.stdout,
        pinLines(pins, {
          style: context.stdout.style,
          width: context.stdout.columns(),
          nowWallMs: context.clock.wallMs(),
        }),
      )
    return 0
  }
  const object = objectOf(cid)
  const pinned = await client.call('POST /api/pins', Pin, {
    body: {
      digest: object.digest,
      kind: object.kind === 'object' ? 'dir' : 'file',
      label: args.text('label') ?? '',
    },
  })
  if (args.flag('json')) await printJson(context.stdout, withCid(pinned))
  else
    await context.stdout.write(
      `pinned ${cidOf(pinned.digest, object.kind)} (${pinned.kind === 'dir' ? 'a directory with all that is in it' : formatSize(pinned.size)})\n`,
    )
  return 0
}

export async function unpin(context: Context, args: Arguments): Promise<number> {
  const { digest, kind } = objectOf(args.operand(0))
  using client = await openClient(context, args)
  const removed = await ignoreNotFound(
    client.call('POST /api/pins/remove', Pin, { body: { digest } }),
  )
  if (removed === undefined)
    throw new MeshError('MESH0601', `the node that was asked has no pin of ${args.operand(0)}`, {
      hints: ['list its pins: mesh pin'],
    })
  if (args.flag('json')) await printJson(context.stdout, withCid(removed))
  else
    await context.stdout.write(
      `unpinned ${cidOf(digest, kind)}; its space is freed when it is needed\n`,
    )
  return 0
}

const withCid = (one: Pin): Pin & { readonly cid: string } => ({ cid: pinnedCid(one), ...one })

function objectOf(text: string): NonNullable<ReturnType<typeof parseCid>> {
  const object = parseCid(text)
  if (object === undefined)
    throw new MeshError(
      'MESH0002',
      `${JSON.stringify(text)} is no CID of a file or directory (bafkrei…, bafyrei… or 64 hex digits)`,
    )
  return object
}
