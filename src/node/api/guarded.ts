/** Keeps the errors of one HTTP response from ending the process. */
import type { RequestListener } from 'node:http'

const ignore = (): void => undefined

/** Node emits `error` on a response that is written to after its end, as by a log that outlasts its request. */
export const guarded =
  (listener: RequestListener): RequestListener =>
  (request, response) =>
    listener(request, response.on('error', ignore))
