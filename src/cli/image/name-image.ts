/** Gives a tree a name: sends what the daemon lacks, tells the owner, and waits until a store node has it. */
import { sleep } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import { ImageReference } from '../../wire/image-reference.ts'
import { Status } from '../../wire/api.ts'
import { SYSTEM_FORM, systemNamed } from '../../wire/systems.ts'
import { ImageView, type ImageOrder } from '../../wire/images.ts'
import type { Described } from '../../files/image/describe.ts'
import type { ReadBlob } from '../../files/materialize.ts'
import type { Client } from '../client/client.ts'
import type { Context } from '../invocation/context.ts'
import type { Upload } from '../upload/upload.ts'

/** How long a store node is waited for; it goes on without the client. */
const STORED_MS = 600_000
const ASK_MS = 300

/** Throws MESH0601 with the nearest names. */
export const imageOf = (client: Client, name: string): Promise<ImageView> =>
  client.json(ImageView, `/api/images/${encodeURIComponent(name)}`)

/** What was just read here, else what the mesh has. */
export const readerOf =
  (upload: Upload, client: Pick<Client, 'blob'>): ReadBlob =>
  (ref) =>
    upload.find(ref.digest)?.open() ?? client.blob(ref)

/** Throws MESH0002 for what is no system. */
export function systemOption(text: string | undefined): string | undefined {
  const system = text === undefined ? undefined : systemNamed(text)
  if (text === undefined || system !== undefined) return system
  throw new MeshError('MESH0002', `--system ${text}: expected ${SYSTEM_FORM}`)
}

/** Throws MESH0002. */
export function checkImageName(name: string): void {
  const { error } = ImageReference.safeParse(name)
  if (error !== undefined)
    throw new MeshError('MESH0002', `${JSON.stringify(name)}: ${error.issues[0]?.message}`)
}

type Named = Described & Pick<ImageOrder, 'env'>

interface Way {
  readonly client: Client
  readonly context: Context
}

/** Tells the user where no store node has it. */
export async function nameImage(way: Way, name: string, image: Named): Promise<ImageView> {
  const view = await untilStored(way, name, image)
  if (image.env !== undefined && view.env === undefined)
    await way.context.stderr.write(
      `warning: builds do not get the image's Env (${Object.keys(image.env).join(', ')}), since the root runs an older version: upgrade it, and put the image again\n`,
    )
  if (view.stores.length === 0)
    await way.context.stderr.write(
      `no store node has it yet: ${view.problem ?? 'it is being copied'}; until then it is on ${view.from.name} alone\n`,
    )
  return view
}

async function untilStored(
  { client, context }: Way,
  name: string,
  image: Named,
): Promise<ImageView> {
  const status = await client.json(Status, '/api/status')
  const from = { peerId: status.peerId, name: status.name }
  const order: ImageOrder = { ...image, from }
  const path = `/api/images/${encodeURIComponent(name)}`
  let view = await client.send(ImageView, 'POST', path, order)
  const { clock } = context
  const giveUpAtMs = clock.nowMs() + STORED_MS
  while (view.stores.length === 0 && view.digest === image.digest && clock.nowMs() < giveUpAtMs) {
    // Nobody could keep it: who put it must know, and need not wait.
    if (view.problem !== undefined) return view
    await sleep(clock, ASK_MS)
    view = await client.json(ImageView, path)
  }
  return view
}
