/** What the builders of Nix and Guix that only download something are asked for. */
import { isSet } from './attributes.ts'
import { fixedOutput } from './derivation-hash.ts'
import type { StoreDerivation } from './derivation-text.ts'
import { encodeNix32 } from './nix32.ts'

/** Builders that are no programs. */
export const isBuiltin = ({ builder }: StoreDerivation): boolean => builder.startsWith('builtin:')

export interface Download {
  readonly urls: readonly string[]
  /** Of the file itself; undefined where the content is hashed in another way. */
  readonly sha256: string | undefined
  readonly isExecutable: boolean
  /** It is an archive of Nix, whose content is wanted. */
  readonly isUnpacked: boolean
}

/** The sources that Guix has kept: `guix publish` serves them as `/file/NAME/sha256/HASH`, with HASH in Nix base 32. */
const KEPT = 'https://ci.guix.gnu.org/file'

/**
 * Undefined for any other builder. `mirrors` is the text of the file in which Guix lists what `mirror://NAME/` stands
 * for.
 */
export function downloadOf(derivation: StoreDerivation, mirrors: string): Download | undefined {
  const { builder, env } = derivation
  const fixed = fixedOutput(derivation)
  if (fixed === undefined || !['builtin:fetchurl', 'builtin:download'].includes(builder))
    return undefined
  const variables = new Map(env)
  const url = Buffer.from(variables.get('url') ?? '', 'latin1').toString()
  const sha256 = fixed.algorithm === 'sha256' ? fixed.hash : undefined
  // Guix writes a string of Scheme, or a list of them.
  const written = [...url.matchAll(/"([^"\\]+)"/g)].map(([, each = '']) => each)
  const urls = written.length === 0 ? [url] : written.flatMap((each) => fromMirrors(each, mirrors))
  if (builder === 'builtin:download' && sha256 !== undefined) {
    const name = fixed.path.slice(fixed.path.lastIndexOf('/') + 34)
    urls.push(`${KEPT}/${name}/sha256/${encodeNix32(Buffer.from(sha256, 'hex'))}`)
  }
  return {
    urls,
    sha256,
    isExecutable: isSet(derivation, 'executable'),
    isUnpacked: isSet(derivation, 'unpack'),
  }
}

/** `(gnu "https://…" "https://…")` says where `mirror://gnu/…` may be. */
function fromMirrors(url: string, mirrors: string): string[] {
  const [, name, path = ''] = /^mirror:\/\/([^/]+)\/(.*)$/.exec(url) ?? []
  if (name === undefined) return [url]
  const escaped = name.replaceAll(/[^\w-]/g, String.raw`\$&`)
  const [, list = ''] = new RegExp(String.raw`\(\s*${escaped}((?:\s+"[^"]*")+)`).exec(mirrors) ?? []
  return [...list.matchAll(/"([^"]+)"/g)].map(
    ([, base = '']) => `${base.replace(/\/*$/, '')}/${path}`,
  )
}
