/** Fills in the sandbox's revision for the workers of 0.4 and earlier, which do not report it. */
import { FEATURES_MAX } from '../../../wire/jobs/derivation.ts'
import type { Environment } from '../../../wire/jobs/environment.ts'
import {
  INFERRED_SANDBOX_FEATURE,
  isSandboxFeature,
  sandboxFeaturesOf,
} from '../../../wire/released/disguises.ts'
import { FEATURE_GRAPH_PIECES, type SyncMessage } from '../../../wire/work/work-messages.ts'

const lacksRevision = ({ isolation, features }: Environment): boolean =>
  isolation === 'image' && !features.some(isSandboxFeature)

/** Leaves the message of a relay as it is, because the relay's version says nothing about its workers. */
export function withSandboxRevision(
  message: SyncMessage,
  linkFeatures: readonly string[],
): SyncMessage {
  if (message.bundle !== undefined || !message.environments.some(lacksRevision)) return message
  // Graphs in pieces came with the same release as revision 2.
  const revision = linkFeatures.includes(FEATURE_GRAPH_PIECES) ? 2 : 1
  const added = [...sandboxFeaturesOf(revision), INFERRED_SANDBOX_FEATURE]
  const environments = message.environments.map((one) =>
    lacksRevision(one)
      ? { ...one, features: [...added, ...one.features].slice(0, FEATURES_MAX) }
      : one,
  )
  return { ...message, environments }
}
