/** Looks up jobs in the action cache, in batches and without submitting them. */
import { hasCode } from '../../base/errors.ts'
import { batched } from '../../io/async/batcher.ts'
import type { Client } from '../../client/api/client.ts'
import type { JobOutcome } from '../../jobs/port.ts'
import {
  CACHE_LOOKUP_JOBS_MAX,
  CacheLookupResponse,
  ConfirmedLookupResponse,
} from '../../wire/jobs/cache-hits.ts'
import type { Derivation } from '../../wire/jobs/derivation.ts'

type Outputs = CacheLookupResponse['outputs'][number]

type Found = JobOutcome | 'likely' | undefined

export class TeamResults {
  /** Asks the keepers, which work without the root, and has the node fetch the outputs. */
  readonly fetch: (derivation: Derivation) => Promise<Outputs | undefined>
  /** Likewise, but fetches nothing. */
  readonly peek: TeamResults['fetch']
  /** Asks the root, which knows every revocation. A hit that only a keeper can tell is `likely`. */
  readonly find: (derivation: Derivation) => Promise<Found>

  constructor(client: Client) {
    const askKeepers = async (
      derivations: readonly Derivation[],
      indexOnly: boolean,
    ): Promise<Outputs[]> => {
      const body = { derivations, indexOnly }
      return (await client.call('POST /api/cache-hits', CacheLookupResponse, { body })).outputs
    }
    this.fetch = batched(CACHE_LOOKUP_JOBS_MAX, (all) => askKeepers(all, false))
    this.peek = batched(CACHE_LOOKUP_JOBS_MAX, (all) => askKeepers(all, true))
    this.find = batched(
      CACHE_LOOKUP_JOBS_MAX,
      async (derivations: readonly Derivation[]): Promise<Found[]> => {
        const options = { body: { derivations }, isTriedOnce: true }
        // Without the root, the keepers' results are only likely hits.
        const { hits } = await client
          .call('POST /api/confirmed-hits', ConfirmedLookupResponse, options)
          .catch((error: unknown) => {
            if (hasCode(error, 'MESH0101')) throw error
            return { hits: null }
          })
        if (hits !== null)
          return hits.map((hit) => (hit ? { ...hit, cached: true, node: null } : undefined))
        return (await askKeepers(derivations, true)).map((hit) => (hit ? 'likely' : undefined))
      },
    )
  }
}
