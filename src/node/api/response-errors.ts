/** Keeps an error on one HTTP response from crashing the process. */
import type { RequestListener } from 'node:http'

const ignore = (): void => undefined

/** Ignores response errors. Node emits one on a write after end, as when a log stream outlasts its request. */
export const ignoreResponseErrors =
  (listener: RequestListener): RequestListener =>
  (request, response) =>
    listener(request, response.on('error', ignore))
