/** Something that is opened when it is first needed. */

export interface OnDemand<T> {
  /** Calls share one attempt. A failure is not remembered: the next call tries again. */
  readonly get: () => Promise<T>
  /** What was opened, once an attempt under way has ended. It opens nothing and never rejects. */
  readonly ifOpen: () => Promise<T | undefined>
}

export function onDemand<T>(open: () => Promise<T>): OnDemand<T> {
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
