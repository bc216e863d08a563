/**
 * The signature of a request, in a form that released nodes verify too (ADR 71). Pure.
 *
 * Released nodes compare the proof's subject with a digest of the fields that they all know. They ignore the proof's nonce,
 * so it carries a digest of all submitted bytes. The nonce is signed: a relay can neither remove that digest, nor make
 * the request look like that of a released client, whose nonce is shorter.
 */
import * as z from 'zod'
import { MeshError } from '../../base/errors.ts'
import { encodeObject } from '../codec/cbor.ts'
import { digestBytes, sha256, type Digest } from '../core/digest.ts'
import { requiredExtensionNames } from '../core/extensions.ts'
import { DerivationWire, GraphWire, type Derivation } from '../jobs/derivation.ts'
import { readProof, type SignedScope } from '../trust/proof.ts'
import { RequestWire } from '../work/journal-records.ts'
import { submittedBytes, type Submitted } from '../work/signed-submission.ts'

/** The longest nonce that released nodes accept. Released clients sign with 8 random bytes. */
const NONCE_BYTES = 16

const SubjectDerivation = DerivationWire.pick({
  ...{ name: true, builder: true, args: true, env: true, inputs: true, outputs: true },
  ...{ system: true, hosts: true, image: true, variants: true, network: true, sealed: true },
  ...{ vm: true, tools: true, needs: true, run: true, fetch: true, where: true, lines: true },
} as const)

/** The fields in the subject. Released nodes compute it too, so none is ever added, here or in a nested object. */
const Subject = RequestWire.pick({
  id: true,
  priority: true,
  keepGoing: true,
  noWait: true,
  takesCopy: true,
  waitLimitMs: true,
}).extend({
  graph: GraphWire.extend({
    derivations: z.array(SubjectDerivation),
  }),
})
type Subject = z.infer<typeof Subject>

/** Memoizes `signingDigestOfRequest` by graph, which is immutable. */
const subjects = new WeakMap<
  Subject['graph'],
  { readonly rest: string; readonly subject: Digest }
>()

/** Returns the subject of a request's proof. */
export function signingDigestOfRequest(request: Subject): Digest {
  const { id, graph, priority, keepGoing, noWait, takesCopy, waitLimitMs } = request
  const rest = JSON.stringify([id, priority, keepGoing, noWait, takesCopy, waitLimitMs])
  const known = subjects.get(graph)
  if (known?.rest === rest) return known.subject
  const subject = sha256(encodeObject(Subject, request))
  subjects.set(graph, { rest, subject })
  return subject
}

const nonceOfRequest = (request: Submitted): Uint8Array<ArrayBuffer> =>
  new Uint8Array(digestBytes(sha256(submittedBytes(request))).subarray(0, NONCE_BYTES))

/** Returns what a request's user signs. */
export const signedScopeOfRequest = (request: Submitted): SignedScope => ({
  subject: signingDigestOfRequest(request),
  nonce: nonceOfRequest(request),
})

/**
 * Returns the request without the fields that its user may not have written. The caller has verified `proof` and its
 * subject. Throws MESH0210 for a piece of a graph that has changed on its way, since it is no request by itself.
 */
export function keepSignedFields(request: RequestWire, proof: Uint8Array): RequestWire {
  const { subject, nonce } = readProof(proof)
  // A bearer token permits any request.
  if (subject === null) return request
  const isIntact =
    nonce.byteLength === NONCE_BYTES
      ? Buffer.compare(nonce, nonceOfRequest(request)) === 0
      : couldBeOfReleasedClient(request)
  if (isIntact) return request
  if (request.piece !== undefined)
    throw new MeshError('MESH0210', `a piece of the graph "${request.graph.name}" ${CHANGED}`, {
      hints: [upgradeHint(request)],
    })
  const { user, holder, entry, traceparent, submittedAtWall } = request
  const { id, priority, keepGoing, noWait, takesCopy, waitLimitMs, graph } = request
  return {
    ...{ user, holder, entry, traceparent, submittedAtWall, proof: request.proof },
    ...{ id, priority, keepGoing, noWait, takesCopy, waitLimitMs },
    graph: { ...graph, derivations: graph.derivations.map(keepSubjectFields) },
    isReduced: true,
  }
}

const keepSubjectFields = (derivation: Derivation): Derivation =>
  SubjectDerivation.decode(SubjectDerivation.encode(derivation))

const couldBeOfReleasedClient = ({ submitted, knownFailuresMs, graph }: RequestWire): boolean =>
  submitted?.hasUnknownFields !== true &&
  knownFailuresMs === undefined &&
  graph.derivations.every(({ extensions }) => extensions === undefined)

const CHANGED = 'is not what its user has signed: a node on its way has dropped or changed a field'

export const upgradeHint = ({ entry }: RequestWire): string =>
  `upgrade mesh-node on ${entry.name}, and on the relays above it`

/** Returns the notice for the user of a request that `keepSignedFields` has reduced. */
export const reducedRequestNotice = (request: RequestWire): string =>
  `this request ${CHANGED}. It runs by itself, and without optional inputs, --skip-failed or replacing cached results; ${upgradeHint(request)}`

/** Throws MESH0210 if a released node, named `parent`, would drop a field without which the request must not run. */
export function checkSafeForReleasedNode({ graph }: RequestWire, parent: string): void {
  for (const derivation of graph.derivations) {
    const [name] = requiredExtensionNames(derivation)
    if (name === undefined) continue
    throw new MeshError(
      'MESH0210',
      `${derivation.name} requires the extension "${name}", and the version of ${parent} has no extensions`,
      { hints: [`upgrade mesh-node on ${parent}`] },
    )
  }
}
