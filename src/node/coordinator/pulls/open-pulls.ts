/** Wires up the coordinator's components for pulling images. */
import { SsrfSafeHttpClient } from '../../../store/registry/ssrf-safe-http-client.ts'
import type { RegistryConfig } from '../../config/registry-settings.ts'
import { ImagePulls, type ImagePullsDeps } from './image-pulls.ts'
import { PulledImages, type PulledImagesDeps } from './pulled-images.ts'
import { ImagePuller, type ImagePullerDeps } from './puller.ts'

export type ImagePullServicesDeps = PulledImagesDeps &
  Omit<ImagePullerDeps, 'http' | 'pulled' | 'store'> &
  Omit<ImagePullsDeps, 'pulled' | 'puller' | 'config'>

export interface ImagePullServices
  extends AsyncDisposable, Pick<ImagePulls, 'answer'>, Pick<PulledImages, 'dropOldest'> {
  beat(): void
  reload(config: RegistryConfig): void
}

export function openImagePullServices(
  deps: ImagePullServicesDeps,
  first: RegistryConfig,
): ImagePullServices {
  let config = first
  const stack = new AsyncDisposableStack()
  const http = stack.use(
    new SsrfSafeHttpClient({ isListed: (origin) => config.internal.includes(origin) }),
  )
  const pulled = stack.use(new PulledImages(deps))
  const puller = new ImagePuller({ ...deps, http, pulled })
  const pulls = stack.use(new ImagePulls({ ...deps, pulled, puller, config: () => config }))
  return {
    answer: (...asked) => pulls.answer(...asked),
    dropOldest: (mayGo) => pulled.dropOldest(mayGo),
    beat: () => pulled.holdOnlyCopies(),
    reload(next) {
      config = next
    },
    [Symbol.asyncDispose]: () => stack.disposeAsync(),
  }
}
