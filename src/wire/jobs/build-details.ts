/** What a build tool says about one of its runs: where it comes from, and how it ended. All of it is the user's text. */
import * as z from 'zod'
import { BlobRefJson, DigestHex, Size } from '../core/digest.ts'
import { isInvocationId, PeerId, RequestId, text } from '../core/names.ts'
import { BuildReport } from './build-report.ts'

export const BUILD_COMMAND_CHARS_MAX = 2_048
export const BUILD_DETAIL_CHARS_MAX = 256

const Detail = text(BUILD_DETAIL_CHARS_MAX).optional()
export const BuildDetails = z.object({
  command: text(BUILD_COMMAND_CHARS_MAX).optional(),
  repository: Detail,
  commit: Detail,
  branch: Detail,
  /** The person for whom the build runs, as the client claims. In CI this is not the request's user. */
  user: Detail,
  ciRun: Detail,
})
export type BuildDetails = z.infer<typeof BuildDetails>

export const BuildVerdict = z.object({
  state: z.enum(['done', 'failed', 'cancelled']),
  /** The exit code of the build tool. */
  exit: z.int().optional(),
  /** As the build tool measured it. The request can be opened much later than the build began. */
  durationMs: z.int().min(0).optional(),
  text: text(BUILD_DETAIL_CHARS_MAX),
})
export type BuildVerdict = z.infer<typeof BuildVerdict>

/** The tree of a build's events and test logs (build-events.ts), its total size, and the node that stored it. */
const StoredEvents = BlobRefJson.extend({ totalBytes: Size, node: PeerId.optional() })
export type StoredEvents = z.infer<typeof StoredEvents>

export const BuildDescription = z.object({
  /** The start by the build tool's clock, which tells two builds with one invocation id apart. */
  startedAtWall: z.int().min(0).optional(),
  details: BuildDetails.optional(),
  events: StoredEvents.optional(),
  /** Decides the state of the request, whatever became of its jobs. */
  verdict: BuildVerdict.optional(),
})
export type BuildDescription = z.infer<typeof BuildDescription>

/** The body of `POST /api/builds`. An absent field keeps its value. */
export const BuildUpdate = BuildDescription.extend({
  /** The build's request, which is opened if it does not exist. */
  id: RequestId,
  /** The request's name. One that ends in an invocation id also means the user's other requests of that name. */
  title: text(BUILD_DETAIL_CHARS_MAX),
  report: BuildReport.optional(),
})
export type BuildUpdate = z.infer<typeof BuildUpdate>

/** Matches the users of cache tokens. No member's name has a colon. */
export const TOKEN_USER = /^(?:token|oidc):/

/** An update for the holder of a cache token. `key` is derived from the token, so other nodes cannot change the build. */
export const TokenBuildUpdate = z.object({
  update: BuildUpdate,
  user: text(256).regex(TOKEN_USER),
  key: DigestHex,
})
export type TokenBuildUpdate = z.infer<typeof TokenBuildUpdate>

export const isInvocationTitle = (title: string): boolean =>
  isInvocationId(title.split(' ').at(-1) ?? '')
