/** The error that makes the driver run the original command, without caching. */
import type { LocalReason, UncachedReason } from './local-reason.ts'

/** The constructor takes only reasons that the table marks as not cached, unless the thrower names another type. */
export class LocalOnly<Reason extends LocalReason = UncachedReason> extends Error {
  readonly reason: LocalReason

  constructor(reason: NoInfer<Reason>, options?: ErrorOptions) {
    super(reason.text, options)
    this.reason = reason
  }
}
