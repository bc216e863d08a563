/** The rights of the clients that send build events: members, and holders of a token that is only for caches. */
import type { EventSender } from '../../gateway/bes/recording.ts'
import { casKey } from '../../gateway/cache/bazel-results.ts'
import type { NamedCacheHandle } from '../../gateway/cache/open-cache.ts'
import { RequestView } from '../../wire/api/api.ts'
import { EMPTY_DIGEST, sha256 } from '../../wire/core/digest.ts'
import {
  BuildDescription,
  type BuildUpdate,
  type TokenBuildUpdate,
} from '../../wire/jobs/build-details.ts'
import { hasPermission } from '../../wire/trust/roles.ts'
import { queryCoordinator } from '../coordinator/calls/query-coordinator.ts'
import type { Caller } from '../trust/caller-authenticator.ts'
import type { ApiBackendDeps } from './api-listener.ts'
import { callRoute } from '../../wire/routes/route-call.ts'

export type EventSenderDeps = Pick<
  ApiBackendDeps,
  'coordinator' | 'authenticator' | 'self' | 'blobs'
>

/** Announces the stored events, and names this node as their holder. */
async function announced(
  { self, blobs }: EventSenderDeps,
  update: BuildUpdate,
): Promise<BuildUpdate> {
  const { events } = update
  if (events === undefined) return update
  await blobs.index.announcer.publish([events])
  return { ...update, events: { ...events, node: self().peerId } }
}

export const memberSender = (deps: EventSenderDeps, by: Caller): EventSender => ({
  user: by.principal?.user ?? '',
  async update(update) {
    const body = await announced(deps, update)
    const ask = queryCoordinator(deps.coordinator, by)
    return (await callRoute(ask, 'POST /api/builds', RequestView, { body })).build
  },
  restrict: async () => undefined,
})

interface TokenClient {
  readonly user: string
  readonly token: string
  readonly open: (cache: string) => Promise<NamedCacheHandle>
}

export const tokenSender = (
  deps: EventSenderDeps,
  { user, token, open }: TokenClient,
): EventSender => ({
  user,
  async update(update) {
    const { node, shared } = deps.authenticator
    // A node that may not speak for other users, such as a laptop, records the build as its own.
    if (!hasPermission(node.roles, 'answer'))
      return memberSender(deps, { principal: shared }).update(update)
    const body: TokenBuildUpdate = {
      update: await announced(deps, update),
      user,
      key: sha256(`build owner\n${token}`),
    }
    const ask = queryCoordinator(deps.coordinator, { principal: node })
    return callRoute(ask, 'POST /api/token-builds', BuildDescription, { body })
  },
  async restrict(instance, files) {
    const named = files.flatMap((file) =>
      file.blob === undefined || file.blob.digest === EMPTY_DIGEST
        ? []
        : [{ file, digest: file.blob.digest }],
    )
    if (named.length === 0) return
    try {
      const keys = named.map(({ digest }) => casKey(digest))
      const found = await (await open(instance)).find(keys, { isRead: false })
      for (const [at, { file, digest }] of named.entries())
        if (found[at]?.blob.digest !== digest) file.awaitedIn = instance
    } catch {
      // The files of an unreachable or forbidden cache are listed without a download.
      for (const { file } of named) file.blob = undefined
    }
  },
})
