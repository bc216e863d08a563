/** `mesh pin` and `mesh unpin`. The node that is asked keeps a CID, and the root has store nodes keep store paths. */
import * as z from 'zod'
import { hasCode, MeshError, messageOf } from '../../base/errors.ts'
import { randomId } from '../../base/random.ts'
import { formatSize } from '../../base/units.ts'
import { openClient, type Client } from '../../client/api/client.ts'
import { ignoreNotFound } from '../../client/api/not-found.ts'
import { readTree } from '../../client/api/read-tree.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import { printJson, printLines, type Context } from '../../client/invocation/context.ts'
import { ProgressLine } from '../../client/submit/image-progress.ts'
import { printableLine } from '../../client/text/style.ts'
import { isClosureListing } from '../../nix/archives/closure.ts'
import { Pin } from '../../wire/blobs/storage.ts'
import { parseCid, type Digest } from '../../wire/core/digest.ts'
import { PathPin, PinPathsState, type PinPathsRequest } from '../../wire/jobs/path-pins.ts'
import {
  pathPinLines,
  pathPinName,
  pinLines,
  pinnedCid,
  pinnedLines,
  pinProgressText,
} from '../views/pin-views.ts'
import { viewOptions } from '../views/query-views.ts'
import { findStorePath } from './store-path-operand.ts'

type ParsedCid = NonNullable<ReturnType<typeof parseCid>>

interface PinnedClosure {
  readonly pin: PathPin
  readonly replaced: PathPin | undefined
}

const ONE_COPY =
  'only one store node is connected; the closure is copied to a second one when that comes'
const LABEL_CHARS_MAX = 200

/** A label must look as it is, or the next release would not take it over. */
function checkLabel(label: string): void {
  if (label !== printableLine(label).trim() || label.length > LABEL_CHARS_MAX)
    throw new MeshError(
      'MESH0002',
      `mesh pin: the label ${JSON.stringify(label.slice(0, LABEL_CHARS_MAX))} has control characters, blanks at an end, or over ${LABEL_CHARS_MAX} characters`,
    )
}

export async function pin(context: Context, args: Arguments): Promise<number> {
  const { operands } = args
  const label = args.text('label') ?? ''
  const cid = operands.length === 1 ? parseCid(args.operand(0)) : undefined
  const paths = cid === undefined ? operands.map((text) => storePathOf(context, text)) : []
  if (operands.length === 0 && label !== '')
    throw new MeshError('MESH0002', 'mesh pin: --label needs a store path or a CID')
  if (paths.length > 0) checkLabel(label)
  if (paths.length > 1 && label === '')
    throw new MeshError('MESH0002', 'mesh pin: several paths need a --label')
  using client = await openClient(context, args)
  if (operands.length === 0) return listPins(client, args)
  const own = cid && (await pinCid(client, cid, label))
  const closure = own ? await pinOutput(client, own) : await pinClosure(client, { label, paths })
  const { pin: made, replaced } = closure ?? {}
  if (replaced !== undefined) await unpinOwnOf(client, replaced)
  const warning = made?.problem ?? (made?.stores.length === 1 ? ONE_COPY : undefined)
  if (warning !== undefined) await context.stderr.write(`warning: ${printableLine(warning)}\n`)
  const shown = made ?? own
  if (args.flag('json'))
    await printJson(context.stdout, {
      ...(shown && withCid({ ...shown, ...own })),
      ...(replaced && { replaced: withCid(replaced) }),
    })
  else
    await printLines(context.stdout, [
      ...(own === undefined
        ? []
        : [
            `pinned ${pinnedCid(own)} (${own.kind === 'dir' ? 'a directory with all that is in it' : formatSize(own.size)})`,
          ]),
      ...(made === undefined ? [] : pinnedLines(made, replaced)),
    ])
  return 0
}

const pinCid = (client: Client, { digest, kind }: ParsedCid, label: string): Promise<Pin> =>
  client.call('POST /api/pins', Pin, {
    body: { digest, kind: kind === 'object' ? 'dir' : 'file', label },
    isLong: true,
  })

/** Also pins an output of Nix or Guix in the mesh. The node's own pin stands whatever the root says. */
async function pinOutput(client: Client, own: Pin): Promise<PinnedClosure | undefined> {
  const { digest, size, kind, label } = own
  if (kind !== 'dir' || !isClosureListing(await readTree(client.blob, own))) return undefined
  try {
    checkLabel(label)
    return await pinClosure(client, { label, paths: [], closure: { digest, size } })
  } catch (error) {
    if (!(error instanceof MeshError)) throw error
    await client.context.stderr.write(
      `warning: only this node keeps these store paths: ${printableLine(error.message)}\n`,
    )
    return undefined
  }
}

async function pinClosure(
  client: Client,
  request: Omit<PinPathsRequest, 'id'>,
): Promise<PinnedClosure> {
  const body = { ...request, id: randomId(client.context.random, 'pin') }
  const line = new ProgressLine(client.context)
  try {
    for (;;) {
      const state = await client.call('POST /api/path-pins', PinPathsState, { body })
      const { pin: made, replaced, progress } = state
      if (progress !== undefined) await line.show(() => pinProgressText(progress))
      if (made === undefined) continue
      if (made.stores.length > 0) return { pin: made, replaced }
      throw new MeshError(
        'MESH0505',
        `no store node keeps ${pathPinName(made)}: ${made.problem ?? 'the pin was removed or replaced meanwhile'}`,
        { hints: ['see its state: mesh pin'] },
      )
    }
  } finally {
    await line.end()
  }
}

/** A node's own pins can be listed and removed without the root. */
async function pathPinsIfReached(client: Client): Promise<PathPin[]> {
  try {
    return await client.call('GET /api/path-pins', z.array(PathPin))
  } catch (error) {
    if (!hasCode(error, 'MESH0120', 'MESH0117', 'MESH0505')) throw error
    await client.context.stderr.write(
      `note: this covers only the pins of this node: ${printableLine(messageOf(error))}\n`,
    )
    return []
  }
}

async function listPins(client: Client, args: Arguments): Promise<number> {
  const { context } = client
  const all = await client.call('GET /api/pins', z.array(Pin))
  const closures = await pathPinsIfReached(client)
  const own = all.filter((one) => !closures.some((closure) => isPartOf(closure, one)))
  const options = viewOptions(context)
  if (args.flag('json')) await printJson(context.stdout, [...closures, ...own].map(withCid))
  else
    await printLines(context.stdout, [
      ...(closures.length === 0 ? [] : pathPinLines(closures, options)),
      ...(closures.length > 0 && own.length > 0 ? [''] : []),
      ...(closures.length > 0 && own.length === 0 ? [] : pinLines(own, options)),
    ])
  return 0
}

export async function unpin(context: Context, args: Arguments): Promise<number> {
  const [text] = args.operands
  const label = args.text('label')
  if (text === undefined && (label ?? '') === '')
    throw new MeshError('MESH0002', 'mesh unpin: expected a CID, a store path or --label', {
      hints: ['list the pins: mesh pin'],
    })
  const named = text === undefined ? undefined : parseCid(text)
  const path = text === undefined || named !== undefined ? undefined : storePathOf(context, text)
  using client = await openClient(context, args)
  const cid = text === undefined ? await ownPinLabelled(client, label) : named
  const isOfMesh =
    cid === undefined ||
    (cid.kind === 'object' &&
      (await pathPinsIfReached(client)).some(({ digest }) => digest === cid.digest))
  const own = cid && (await unpinOwn(client, cid.digest))
  const removing = isOfMesh
    ? client.call('POST /api/path-unpins', PathPin, { body: { label, path, digest: cid?.digest } })
    : Promise.resolve(undefined)
  const closure = await removing.catch(async (error: unknown) => {
    if (own === undefined || !hasCode(error, 'MESH0602', 'MESH0603')) throw error
    await context.stderr.write(`note: the mesh's pin stays: ${printableLine(messageOf(error))}\n`)
    return undefined
  })
  if (closure !== undefined) await unpinOwnOf(client, closure)
  const removed = closure ?? own
  if (removed === undefined)
    throw new MeshError('MESH0601', `the node that was asked has no pin of ${text}`, {
      hints: ['list its pins: mesh pin'],
    })
  const name = closure && cid === undefined ? pathPinName(closure) : pinnedCid(removed)
  if (args.flag('json')) await printJson(context.stdout, withCid(removed))
  else await context.stdout.write(`unpinned ${name}; its space is freed when it is needed\n`)
  return 0
}

/** Returns the node's only pin with this label, unless the mesh has a closure with it. Throws MESH0602. */
async function ownPinLabelled(
  client: Client,
  label: string | undefined,
): Promise<ParsedCid | undefined> {
  const [first, second] = (await client.call('GET /api/pins', z.array(Pin))).filter(
    (one) => one.label === label,
  )
  if (first === undefined || (await pathPinsIfReached(client)).some((one) => one.label === label))
    return undefined
  if (second === undefined) return parseCid(pinnedCid(first))
  throw new MeshError('MESH0602', `several CIDs have the label ${JSON.stringify(label)}`, {
    hints: ['name one of them: mesh unpin CID'],
  })
}

const unpinOwn = (client: Client, digest: Digest): Promise<Pin | undefined> =>
  ignoreNotFound(client.call('POST /api/pins/remove', Pin, { body: { digest } }))

/** Whether `mesh pin CID` has made both pins. */
const isPartOf = (closure: PathPin, own: Pin): boolean =>
  own.digest === closure.digest && own.label === closure.label

async function unpinOwnOf(client: Client, closure: PathPin): Promise<void> {
  const all = await client.call('GET /api/pins', z.array(Pin))
  if (all.some((own) => isPartOf(closure, own))) await unpinOwn(client, closure.digest)
}

const withCid = <T extends Pin>(one: T): T & { readonly cid: string } => ({
  cid: pinnedCid(one),
  ...one,
})

function storePathOf({ cwd }: Context, text: string): string {
  const path = findStorePath(cwd, text)
  if (path !== undefined) return path
  throw new MeshError(
    'MESH0002',
    `${JSON.stringify(text)} is no store path, and no single CID of a file or directory (bafkrei…, bafyrei… or 64 hex digits)`,
    {
      hints: [
        'for a directory that mesh submit has written, name its store path, or the CID that mesh submit --json prints',
      ],
    },
  )
}
