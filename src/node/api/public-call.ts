/** A request to the public port, with what its access rule and its handler need from the node. */
import type { IncomingMessage, ServerResponse } from 'node:http'
import type { BlobAccessGate } from '../blobs/gate.ts'
import type { DirectJobs } from '../direct/direct-jobs.ts'
import type { WebListener } from './web/listener.ts'

export interface PublicRouteDeps {
  readonly gate: BlobAccessGate
  readonly web: Pick<WebListener, 'isFor' | 'serve'>
  readonly cas: (request: IncomingMessage, response: ServerResponse) => Promise<boolean>
  /** Serves a named cache. `mayBeLocal` means that the request shows no sign of a proxy or web page. */
  readonly cache?: (
    request: IncomingMessage,
    response: ServerResponse,
    how: { readonly mayBeLocal: boolean },
  ) => Promise<void>
  /** Serves the Nix and Guix binary caches to clients with a token. Set only on an endpoint. */
  readonly binaryCache?:
    | ((request: IncomingMessage, response: ServerResponse) => Promise<void>)
    | undefined
  readonly acceptJobs?: DirectJobs['accept']
  readonly metrics: () => Promise<string>
  readonly isMember?: (request: IncomingMessage) => boolean
  /** Whether other machines need a member's token for metrics, failing checks and the program file. */
  readonly isForMembers?: boolean | undefined
  /** Returns the failing readiness checks; empty when ready. */
  readonly failing: () => readonly string[]
  /** The origin at which browsers find this server behind a reverse proxy. */
  readonly proxied?: string | undefined
  /** Whether to accept plain HTTP from a reverse proxy on another machine. */
  readonly allowsPlain?: boolean
}

export interface PublicCall {
  readonly deps: PublicRouteDeps
  readonly request: IncomingMessage
  readonly response: ServerResponse
  /** The URL without its query. */
  readonly path: string
}
