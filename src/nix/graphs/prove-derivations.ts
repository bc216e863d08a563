/** Sends the root the `.drv` files that it needs to derive the output paths of a graph's jobs (ADR 20). */
import { hasCode, MeshError } from '../../base/errors.ts'
import {
  DERIVATIONS_PER_CALL_MAX,
  type PathRights,
  type ProveDerivationsRequest,
} from '../../wire/jobs/nix-object-messages.ts'
import type { Graph } from '../../wire/jobs/derivation.ts'
import { API_BODY_BYTES_MAX } from '../../wire/work/work-messages.ts'
import type { DerivationSummary } from './derivation-graph.ts'

const CALL_BYTES = 2 * 1024 * 1024
const FILE_BYTES_MAX = API_BODY_BYTES_MAX - 64 * 1024
/** A member who may supply paths does not wait for more files than these. */
const OPTIONAL_FILES_MAX = 50_000

/** The rights that are assumed while the root is silent. */
export const FULL_RIGHTS: PathRights = { maySupply: true, keys: [] }

export interface ProofDeps {
  readonly rights: PathRights
  readonly call: (body: ProveDerivationsRequest) => Promise<{ readonly unknown: readonly string[] }>
  readonly textOf: (path: string) => string
}

/** `known` has the graph's derivations and all below them, in dependency order. */
export async function proveDerivations(
  deps: ProofDeps,
  known: ReadonlyMap<string, DerivationSummary>,
  { derivations }: Graph,
): Promise<void> {
  const needed = new Set(derivations.flatMap(({ where }) => where ?? []))
  // The set grows during iteration.
  for (const path of needed) for (const [input] of known.get(path)?.inputs ?? []) needed.add(input)
  const { maySupply } = deps.rights
  if (deps.rights === FULL_RIGHTS || (maySupply && needed.size > OPTIONAL_FILES_MAX)) return
  try {
    await send(deps, [...known.keys().filter((path) => needed.has(path))])
  } catch (error) {
    // Without its proofs, a build is private, or its user's claim.
    if (!hasCode(error, 'MESH0120', 'MESH0206', 'MESH0211', 'MESH0605')) throw error
  }
}

async function send({ call, textOf }: ProofDeps, paths: readonly string[]): Promise<void> {
  const unknown: string[] = []
  for (let at = 0; at < paths.length; at += DERIVATIONS_PER_CALL_MAX) {
    const asked = paths.slice(at, at + DERIVATIONS_PER_CALL_MAX)
    unknown.push(...(await call({ asked, files: [] })).unknown)
  }
  const files: ProveDerivationsRequest['files'] = []
  let sizeBytes = 0
  for (const path of unknown) {
    const file = { path, text: textOf(path) }
    const fileBytes = Buffer.byteLength(JSON.stringify(file))
    if (fileBytes > FILE_BYTES_MAX)
      throw new MeshError(
        'MESH0211',
        `${path} has ${fileBytes} bytes as JSON, and the limit is ${FILE_BYTES_MAX}`,
      )
    const isFull = sizeBytes + fileBytes > CALL_BYTES || files.length === DERIVATIONS_PER_CALL_MAX
    if (isFull && files.length > 0) {
      await call({ asked: [], files: files.splice(0) })
      sizeBytes = 0
    }
    files.push(file)
    sizeBytes += fileBytes
  }
  if (files.length > 0) await call({ asked: [], files })
}
