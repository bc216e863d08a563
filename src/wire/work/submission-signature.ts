/**
 * The signature of a request (ADR 71). Pure.
 *
 * The proof's subject is a digest of a fixed set of fields, and its nonce is a digest of all submitted bytes. Each
 * node that takes a request checks both, so neither can change within one release.
 */
import * as z from 'zod'
import { MeshError } from '../../base/errors.ts'
import { encodeObject } from '../codec/cbor.ts'
import { digestBytes, sha256, type Digest } from '../core/digest.ts'
import { DerivationWire, GraphWire } from '../jobs/derivation.ts'
import { readProof, type SignedScope } from '../trust/proof.ts'
import { RequestWire } from './journal-records.ts'
import { submittedBytes, type Submitted } from './signed-submission.ts'

const NONCE_BYTES = 16

const SubjectDerivation = DerivationWire.pick({
  name: true,
  builder: true,
  args: true,
  env: true,
  inputs: true,
  outputs: true,
  system: true,
  hosts: true,
  image: true,
  variants: true,
  network: true,
  sealed: true,
  vm: true,
  tools: true,
  needs: true,
  run: true,
  fetch: true,
  where: true,
  lines: true,
} as const)

/** The fields in the subject. Nodes of other versions compute it too, so none is ever added, here or in a nested object. */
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

/** Throws MESH0210 unless the request is all that its user has signed. The caller has verified `proof` and its subject. */
export function checkSignedBytes(request: RequestWire, proof: Uint8Array): void {
  const { subject, nonce } = readProof(proof)
  // A bearer token permits any request.
  if (subject === null || Buffer.compare(nonce, nonceOfRequest(request)) === 0) return
  throw new MeshError(
    'MESH0210',
    `the request "${request.graph.name}" is not what its user has signed: a node on its way has dropped or changed a field`,
    {
      hints: [
        `check the versions of ${request.entry.name} and of the relays above it: mesh status`,
      ],
    },
  )
}
