/** Gives the downloads of a remote builder or store the options of `mesh-serve`, which it sends as headers. */
import type { IncomingHttpHeaders } from 'node:http'
import { MeshError } from '../../base/errors.ts'
import { METADATA_FILE_BYTES_MAX } from '../../nix/archives/closure.ts'
import { parseDerivation } from '../../nix/derivations/derivation-text.ts'
import {
  downloadsOf,
  hashedMirrorUrls,
  isPublicMirror,
  parseDownloadSecrets,
  withDownloadOptions,
} from '../../nix/derivations/download-options.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import type { Graph } from '../../wire/jobs/derivation.ts'

/** `store` must have the graph's `.drv` inputs. Throws MESH0002 for a malformed option. */
export async function withSessionDownloads(
  store: BlobStore,
  graph: Graph,
  headers: IncomingHttpHeaders,
): Promise<Graph> {
  const valuesOf = (option: string): string[] =>
    [headers[`mesh-${option}`] ?? []].flat().flatMap((values) => values.split(', '))
  const secrets = parseDownloadSecrets(valuesOf('netrc').at(-1), valuesOf('impure-env'))
  const mirrors = valuesOf('hashed-mirror')
  if (!mirrors.every(isPublicMirror))
    throw new MeshError('MESH0002', '--hashed-mirror takes an HTTP URL without a password')
  if (secrets.netrc === undefined && secrets.impureEnv.size + mirrors.length === 0) return graph
  const downloads = await downloadsOf(graph, async ({ name }, { digest }) => {
    const bytes = await store.read(digest, METADATA_FILE_BYTES_MAX)
    if (bytes === undefined)
      throw new MeshError('MESH0501', `this node has lost the .drv of ${name}`)
    return parseDerivation(Buffer.from(bytes).toString('latin1'), name)
  })
  return withDownloadOptions(graph, downloads, ({ derivation }) => ({
    ...secrets,
    mirrorUrls: mirrors.length === 0 ? undefined : hashedMirrorUrls(derivation, mirrors),
  }))
}
