/** Interprets derivations that use the built-in download builders of Nix and Guix. */
import { isAttributeTrue } from './attributes.ts'
import { fixedOutput } from './derivation-hash.ts'
import type { NixDerivation } from './derivation-text.ts'
import { encodeNix32 } from '../encoding/nix32.ts'
import { nameOf, nixBaseNameOf } from '../encoding/store-path.ts'

/** Whether the builder is built into the daemon instead of being a program. */
export const hasBuiltinBuilder = ({ builder }: NixDerivation): boolean =>
  builder.startsWith('builtin:')

/** Whether the builder is one of those that download a URL. */
export const isBuiltinDownload = ({ builder }: NixDerivation): boolean =>
  builder === 'builtin:fetchurl' || builder === 'builtin:download'

export interface BuiltinDownload {
  readonly urls: readonly string[]
  /** The file's flat sha256; undefined if the output uses another kind of hash. */
  readonly sha256: string | undefined
  readonly isExecutable: boolean
  /** Whether the download is a NAR that must be unpacked. */
  readonly isUnpacked: boolean
}

/** The source mirror for clients that could not ask Guix. It serves `/file/NAME/sha256/HASH`, with HASH in Nix base 32. */
const KEPT = 'https://ci.guix.gnu.org/file'

/**
 * Describes a built-in download; undefined for other builders. `mirrors` is the text of Guix's mirror list. Nix tries
 * `mirrorUrls` before the derivation's own, and Guix after them.
 */
export function builtinDownloadOf(
  derivation: NixDerivation,
  mirrors: string,
  mirrorUrls: readonly string[] | undefined,
): BuiltinDownload | undefined {
  const { builder, env } = derivation
  const fixed = fixedOutput(derivation)
  if (fixed === undefined || !isBuiltinDownload(derivation)) return undefined
  const variables = new Map(env)
  const url = Buffer.from(variables.get('url') ?? '', 'latin1').toString()
  const sha256 = fixed.algorithm === 'sha256' ? fixed.hash : undefined
  // Guix writes the URL as a Scheme string or list of strings.
  const written = [...url.matchAll(/"([^"\\]+)"/g)].map(([, each = '']) => each)
  const own = written.length === 0 ? [url] : written.flatMap((each) => fromMirrors(each, mirrors))
  const name = nameOf(nixBaseNameOf(fixed.path))
  const kept =
    sha256 === undefined
      ? []
      : [`${KEPT}/${name}/sha256/${encodeNix32(Buffer.from(sha256, 'hex'))}`]
  const methods = variables.get('download-methods')?.split(/[()\s]+/)
  const by = (method: string, some: readonly string[]): readonly string[] =>
    methods?.includes(method) === false ? [] : some
  const urls =
    builder === 'builtin:fetchurl'
      ? [...(mirrorUrls ?? []), ...own]
      : [...by('upstream', own), ...by('content-addressed-mirrors', mirrorUrls ?? kept)]
  return {
    urls,
    sha256,
    isExecutable: isAttributeTrue(derivation, 'executable'),
    isUnpacked: isAttributeTrue(derivation, 'unpack'),
  }
}

/** Expands a URL such as `mirror://gnu/…` using the entry `(gnu "https://…" …)` of the mirror list. */
function fromMirrors(url: string, mirrors: string): string[] {
  const [, name, path = ''] = /^mirror:\/\/([^/]+)\/(.*)$/.exec(url) ?? []
  if (name === undefined) return [url]
  const escaped = name.replaceAll(/[^\w-]/g, String.raw`\$&`)
  const [, list = ''] = new RegExp(String.raw`\(\s*${escaped}((?:\s+"[^"]*")+)`).exec(mirrors) ?? []
  return [...list.matchAll(/"([^"]+)"/g)].map(
    ([, base = '']) => `${base.replace(/\/*$/, '')}/${path}`,
  )
}
