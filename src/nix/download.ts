/** Interprets derivations that use the built-in download builders of Nix and Guix. */
import { isAttributeTrue } from './attributes.ts'
import { fixedOutput } from './derivation-hash.ts'
import type { StoreDerivation } from './derivation-text.ts'
import { encodeNix32 } from './nix32.ts'

/** Whether the builder is built into the daemon instead of being a program. */
export const hasBuiltinBuilder = ({ builder }: StoreDerivation): boolean =>
  builder.startsWith('builtin:')

export interface BuiltinDownload {
  readonly urls: readonly string[]
  /** The file's flat sha256; undefined if the output uses another kind of hash. */
  readonly sha256: string | undefined
  readonly isExecutable: boolean
  /** Whether the download is a NAR that must be unpacked. */
  readonly isUnpacked: boolean
}

/** Guix's source mirror. It serves `/file/NAME/sha256/HASH`, with HASH in Nix base 32. */
const KEPT = 'https://ci.guix.gnu.org/file'

/** Describes a built-in download; undefined for other builders. `mirrors` is the text of Guix's mirror list. */
export function builtinDownloadOf(
  derivation: StoreDerivation,
  mirrors: string,
): BuiltinDownload | undefined {
  const { builder, env } = derivation
  const fixed = fixedOutput(derivation)
  if (fixed === undefined || !['builtin:fetchurl', 'builtin:download'].includes(builder))
    return undefined
  const variables = new Map(env)
  const url = Buffer.from(variables.get('url') ?? '', 'latin1').toString()
  const sha256 = fixed.algorithm === 'sha256' ? fixed.hash : undefined
  // Guix writes the URL as a Scheme string or list of strings.
  const written = [...url.matchAll(/"([^"\\]+)"/g)].map(([, each = '']) => each)
  const urls = written.length === 0 ? [url] : written.flatMap((each) => fromMirrors(each, mirrors))
  if (builder === 'builtin:download' && sha256 !== undefined) {
    const name = fixed.path.slice(fixed.path.lastIndexOf('/') + 34)
    urls.push(`${KEPT}/${name}/sha256/${encodeNix32(Buffer.from(sha256, 'hex'))}`)
  }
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
