/** The images that actions name in `container-image`. Actions of a build that wait for one pull share the calls to the root. */
import { hasCode, MeshError } from '../../base/errors.ts'
import { parseApiResponse } from '../../wire/work/api-response.ts'
import { parseWith } from '../../wire/codec/cbor.ts'
import type { ImagePullRequest } from '../../wire/images/image-pull.ts'
import { obtainImage, type ImageApiClient } from '../../wire/images/obtain-image.ts'
import type { ImageView } from '../../wire/images/images.ts'
import { GrpcError, grpcErrorOf, STATUS } from '../grpc/status.ts'
import type { GatewayRequestApi } from '../requests.ts'

/** Pull errors that the root has already retried if useful. They get a status that clients do not silently retry. */
const FINAL_CODES = [
  'MESH0121',
  'MESH0503',
  'MESH0508',
  'MESH0509',
  'MESH0608',
  'MESH0609',
  'MESH0610',
]

export class ActionImageResolver {
  /** Pending image lookups, at most one per running operation. */
  readonly #asking = new Map<string, Promise<ImageView>>()

  /** Resolves an image name. Throws MESH0210 if it is unknown, and FAILED_PRECONDITION if its pull failed. */
  obtain(
    {
      user,
      requests,
    }: { readonly user: string; readonly requests: Pick<GatewayRequestApi, 'ask'> },
    name: string,
    order: ImagePullRequest,
  ): Promise<ImageView> {
    const key = JSON.stringify([user, name, order])
    const asking =
      this.#asking.get(key) ?? ask(requests, name, order).finally(() => this.#asking.delete(key))
    this.#asking.set(key, asking)
    return asking
  }
}

async function ask(
  requests: Pick<GatewayRequestApi, 'ask'>,
  name: string,
  order: ImagePullRequest,
): Promise<ImageView> {
  const imageApi: ImageApiClient = {
    ask: async (schema, path, body) =>
      parseWith(
        schema,
        parseApiResponse(await requests.ask(path, body && JSON.stringify(body))),
        'image',
      ),
  }
  try {
    return (await obtainImage(imageApi, name, order)).image
  } catch (error) {
    // Avoid NOT_FOUND, which clients read as a missing blob and retry.
    if (error instanceof MeshError && error.code === 'MESH0601')
      throw new MeshError('MESH0210', `${error.message}; mesh image ls lists all`, { cause: error })
    if (hasCode(error, ...FINAL_CODES))
      throw new GrpcError(STATUS.failedPrecondition, grpcErrorOf(error).message)
    throw error
  }
}
