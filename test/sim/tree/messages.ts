/** The messages and calls of `/mesh/work/1` that the tree simulation uses. */
import type { SubtreeMembersReport } from '../../../src/scheduler/state/descendant-nodes.ts'
import type { ReportedDirectJob } from '../../../src/scheduler/state/events.ts'
import type { Digest } from '../../../src/wire/core/digest.ts'
import type { RequestWire } from '../../../src/wire/work/journal-records.ts'
import type { SignedResult } from '../../../src/wire/jobs/result.ts'
import type { DesiredStateMessage, SyncMessage } from '../../../src/wire/work/work-messages.ts'

/** A request from a child to its parent. */
export type Question =
  | { readonly method: 'submit'; readonly request: RequestWire; readonly hops: number }
  | {
      readonly method: 'cancel'
      readonly request: string
      /** Origin of the cancellation: a user, or a node that has become the request's coordinator. */
      readonly by: 'user' | 'node'
      readonly hops: number
    }
  | { readonly method: 'results'; readonly key: Digest; readonly hops: number }
  | {
      readonly method: 'slots'
      readonly peerId: string
      readonly jobs: readonly ReportedDirectJob[]
    }

export type Call = Question | { readonly method: 'below'; readonly below: SubtreeMembersReport }

/** A response to a call. `results` is empty except for the `results` method. */
export type Answer =
  | { readonly ok: true; readonly results: readonly SignedResult[] }
  | { readonly ok: false; readonly reason: string }

export type Message =
  | SyncMessage
  | DesiredStateMessage
  | { readonly type: 'call'; readonly id: number; readonly call: Call }
  | { readonly type: 'answer'; readonly id: number; readonly answer: Answer }
