/** Caches the directives of each source in the file index, and the paths of the headers that they name. */
import * as z from 'zod'
import { BoundedMap } from '../../../base/bounded-map.ts'
import { packageVersion } from '../../../io/package-version.ts'
import { DigestHex, type Digest } from '../../../wire/core/digest.ts'
import type { FactCache, FileIndex, FileNode } from '../../inputs/file-index.ts'
import { splitPath, type SplitPath } from '../../inputs/split-path.ts'
import { LocalOnly } from '../../local/local-only.ts'
import { because } from '../../local/local-reason.ts'
import { Directives, type HeaderName } from './directives.ts'
import { MacroIndex } from './macro-index.ts'

const HEADERS_MAX = 50_000

interface ParsedSource {
  readonly digest: Digest
  readonly directives: Directives
}

const SavedSource = z.object({ digest: DigestHex, directives: z.custom<object>() })

/** Another version may find other directives. */
let version: string | undefined
const factKind = (): string => (version ??= `directives 1 ${packageVersion()}`)

const sources = new WeakMap<FileNode, ParsedSource>()
const headers = new BoundedMap<HeaderName, SplitPath>(HEADERS_MAX)

/** Keyed by the file index's root, so that a reset of that index drops the macros. */
const macroIndexes = new WeakMap<FileNode, MacroIndex>()

export function macroIndexOf(index: FileIndex): MacroIndex {
  const macros = macroIndexes.getOrInsertComputed(
    index.root,
    () => new MacroIndex((bytes) => index.retain(bytes)),
  )
  return macros
}

/** Returns the version of the file that was parsed last, without reading the disk. */
export const cachedParsedSource = (node: FileNode): ParsedSource | undefined => sources.get(node)

/** Returns a file's directives, parsing it again if it has changed. Throws LocalOnly. */
export function directivesOf(index: FileIndex, node: FileNode, facts?: FactCache): Directives {
  const parsed = sources.get(node)
  if (parsed !== undefined && parsed.digest === node.digest) return parsed.directives
  const keep = (digest: Digest, directives: Directives): Directives => {
    index.retain(directives.memoryBytes)
    sources.set(node, { digest, directives })
    return directives
  }
  const saved = facts?.get(factKind(), node)
  if (facts !== undefined && saved !== undefined) {
    const { digest, directives } = SavedSource.parse(saved)
    if (digest === index.digestOf(node, facts)) return keep(digest, Directives.restore(directives))
  }
  const { bytes, digest } = index.readSource(node, facts)
  if (parsed?.digest === digest) return parsed.directives
  const directives = keep(digest, new Directives(bytes.toString('latin1')))
  facts?.set(factKind(), node, { digest, directives })
  return directives
}

/** Converts a header name, which was read as Latin-1, to a UTF-8 path. Throws LocalOnly. */
export function pathOfHeader(name: HeaderName): SplitPath {
  let path = headers.get(name)
  if (path === undefined) {
    const text = Buffer.from(name.slice(1, -1), 'latin1').toString()
    if (text.includes('\uFFFD')) throw new LocalOnly(because('garbledHeaderName'))
    headers.setNewest(name, (path = splitPath(text)))
  }
  return path
}
