/** Gets images from the mesh, and shows the progress of those that the root has to pull first. */
import { formatSize, plural } from '../../base/units.ts'
import type { ImagePullRequest, PullProgress } from '../../wire/images/image-pull.ts'
import {
  obtainImage,
  pullImage,
  type ImageApiClient,
  type ObtainedImage,
} from '../../wire/images/obtain-image.ts'
import type { ImageView } from '../../wire/images/images.ts'
import type { Client } from '../api/client.ts'
import { printableLine } from '../text/style.ts'
import { ProgressLine } from './image-progress.ts'

/** Resolves an image name, pulling the image if needed. Throws MESH0601 with suggestions, or a pull error. */
export async function resolveOrPullImage(
  client: Client,
  name: string,
  order: ImagePullRequest,
): Promise<ImageView> {
  return (await shown(client, name, (imageApi) => obtainImage(imageApi, name, order))).image
}

/** Pulls from the registry, even if the mesh already has the image. */
export function pullFromRegistry(
  client: Client,
  reference: string,
  system: string,
): Promise<ObtainedImage> {
  const { clock } = client.context
  let beganAtMs: number | undefined
  const order = (): ImagePullRequest => {
    const nowMs = clock.nowMs()
    return { system, maxAgeMs: nowMs - (beganAtMs ??= nowMs) }
  }
  return shown(client, reference, (imageApi) => pullImage(imageApi, reference, order))
}

async function shown(
  client: Client,
  name: string,
  obtain: (imageApi: ImageApiClient) => Promise<ObtainedImage>,
): Promise<ObtainedImage> {
  const line = new ProgressLine(client.context)
  let obtained: ObtainedImage
  try {
    obtained = await obtain({
      ask: (schema, path, body) =>
        body === undefined ? client.json(schema, path) : client.send(schema, 'POST', path, body),
      onProgress: (progress) => line.show(() => `${progressText(progress)}: ${name}`),
    })
  } finally {
    await line.end()
  }
  for (const warning of obtained.warnings)
    await client.context.stderr.write(`warning: ${printableLine(warning)}\n`)
  return obtained
}

function progressText({ step, receivedBytes, totalBytes, fileCount }: PullProgress): string {
  if (step === 'downloading')
    return `pulled ${formatSize(receivedBytes)} of ${formatSize(totalBytes)}, ${plural(fileCount, 'file')}`
  if (step === 'storing') return `storing ${plural(fileCount, 'file')}`
  return step === 'waiting' ? 'waiting for other pulls' : 'asking the registry'
}
