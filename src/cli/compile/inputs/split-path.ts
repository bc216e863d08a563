/**
 * Paths that are split into their names once. A compile looks some hundred names up in a dozen directories each, and
 * splitting and hashing new strings would take most of that time.
 */
import { remember } from '../../../base/oldest.ts'
import { LocalOnly } from '../command/local-only.ts'
import type { HeaderName } from './directives.ts'

const KNOWN_MAX = 200_000

export class SplitPath {
  readonly text: string
  readonly names: readonly string[]
  readonly isAbsolute: boolean
  /** It is absolute or has `..`. */
  readonly escapes: boolean
  #precompiled: SplitPath | undefined
  #directories: readonly SplitPath[] | undefined

  constructor(text: string) {
    this.text = text
    this.names = text.split('/').filter((name) => name !== '' && name !== '.')
    this.isAbsolute = text.startsWith('/')
    this.escapes = this.isAbsolute || this.names.includes('..')
  }

  /** The directories that the path enters by name, the outermost first. */
  get directories(): readonly SplitPath[] {
    const { names, isAbsolute } = this
    return (this.#directories ??= names
      .slice(0, -1)
      .flatMap((name, at) =>
        name === '..'
          ? []
          : [splitPath((isAbsolute ? '/' : '') + names.slice(0, at + 1).join('/'))],
      ))
  }

  /** Where gcc looks for the precompiled form of this header. */
  get precompiled(): SplitPath {
    return (this.#precompiled ??= new SplitPath(`${this.text}.gch`))
  }
}

const paths = new Map<string, SplitPath>()
const headers = new Map<HeaderName, SplitPath>()

export function splitPath(text: string): SplitPath {
  let path = paths.get(text)
  if (path === undefined) remember(paths, text, (path = new SplitPath(text)), KNOWN_MAX)
  return path
}

/** Directives are read as Latin-1, and paths are UTF-8. Throws LocalOnly. */
export function pathOfHeader(name: HeaderName): SplitPath {
  let path = headers.get(name)
  if (path === undefined) {
    const text = Buffer.from(name.slice(1, -1), 'latin1').toString()
    if (text.includes('\uFFFD')) throw new LocalOnly('the name of a header is not UTF-8')
    remember(headers, name, (path = splitPath(text)), KNOWN_MAX)
  }
  return path
}
