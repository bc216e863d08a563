/** A lazily opened resource. */

export interface LazyResource<T> {
  /** Opens the resource once; concurrent calls share the attempt. After a failure, the next call retries. */
  readonly get: () => Promise<T>
  /** Returns the resource if it is open, waiting for a pending attempt. Never opens it and never rejects. */
  readonly ifOpen: () => Promise<T | undefined>
}

export function lazyResource<T>(open: () => Promise<T>): LazyResource<T> {
  let attempt: Promise<T> | undefined
  return {
    get: () =>
      (attempt ??= open().catch((error: unknown) => {
        attempt = undefined
        throw error
      })),
    ifOpen: async () => await attempt?.catch(() => undefined),
  }
}
