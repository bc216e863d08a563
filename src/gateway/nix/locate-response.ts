/** Answers a client that asks where store paths are. */
import { printNarInfo } from '../../nix/caches/narinfo.ts'
import type { NixPathQuery, NixPathQueryResponse } from '../../wire/jobs/nix-object-messages.ts'
import type { NixObjects } from './nix-objects.ts'

/** Throws MESH0504 if an upstream fails, unless the query has `fallback`. */
export async function locateResponseOf(
  objects: Pick<NixObjects, 'locate'>,
  { paths, fallback }: NixPathQuery,
  signal: AbortSignal,
): Promise<NixPathQueryResponse> {
  const found = await objects.locate(paths, signal, { fallback })
  return {
    objects: [...found.values()].map((object) =>
      object.kind === 'cache'
        ? { path: object.path, info: printNarInfo(object.info) }
        : { path: object.path, closure: object.closure, needs: [...object.needs] },
    ),
  }
}
