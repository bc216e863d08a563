/** Translates messages for a parent of an older version, since a value that it cannot parse would close the link. */
import {
  FEATURE_JOB_REFUSAL,
  FEATURE_LEASE_RELAYING,
  FEATURE_VM,
  type AttemptOutcome,
  type SyncMessage,
} from '../../../wire/work/work-messages.ts'

/** Downgrades a sync message to the `features` in the parent's handshake. */
export function downgradeSyncMessage(whole: SyncMessage, features: readonly string[]): SyncMessage {
  const message = features.includes(FEATURE_VM) ? whole : withoutVirtualMachines(whole)
  if (features.includes(FEATURE_JOB_REFUSAL) && features.includes(FEATURE_LEASE_RELAYING))
    return message
  const finished = message.finished.map((each) => ({
    ...each,
    outcome: knownOutcome(each.outcome, features),
  }))
  return { ...message, finished }
}

/** Removes VM environments, which an older parent would mistake for ordinary environments. */
function withoutVirtualMachines(message: SyncMessage): SyncMessage {
  const { environments: all, bundle, away } = message
  const isOrdinary = ({ vm }: SyncMessage['environments'][number]): boolean => vm === undefined
  if ([...all, ...(away?.environments ?? [])].every(isOrdinary)) return message
  const environments = all.filter(isOrdinary)
  const offers = (bundle?.offers ?? []).flatMap((offer) => {
    const environment = environments.findIndex((one) => one === all[offer.environment])
    return environment === -1 ? [] : [{ ...offer, environment }]
  })
  return {
    ...message,
    environments,
    ...(bundle && { bundle: { ...bundle, offers } }),
    ...(away && { away: { ...away, environments: away.environments.filter(isOrdinary) } }),
  }
}

/** Maps outcomes that the parent does not support to infrastructure failures, so that the job is retried. */
function knownOutcome(outcome: AttemptOutcome, features: readonly string[]): AttemptOutcome {
  switch (outcome.kind) {
    case 'refused':
      return features.includes(FEATURE_JOB_REFUSAL)
        ? outcome
        : { kind: 'infrastructure', code: 'MESH0505', message: `refused: ${outcome.reason}` }
    case 'returned':
      return features.includes(FEATURE_LEASE_RELAYING)
        ? outcome
        : { kind: 'infrastructure', code: 'MESH0505', message: outcome.message }
    case 'built':
    case 'failed':
    case 'missing':
    case 'infrastructure':
    case 'cancelled':
      return outcome
  }
}
