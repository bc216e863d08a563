/**
 * Interned, pre-split paths. A compile looks up hundreds of names in a dozen directories each, and splitting and
 * hashing new strings would dominate that time.
 */
import { BoundedMap } from '../../base/bounded-map.ts'

const KNOWN_MAX = 50_000

export class SplitPath {
  readonly text: string
  readonly names: readonly string[]
  readonly isAbsolute: boolean
  /** Whether the path is absolute or contains `..`. */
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

const paths = new BoundedMap<string, SplitPath>(KNOWN_MAX)

export function splitPath(text: string): SplitPath {
  let path = paths.get(text)
  if (path === undefined) paths.setNewest(text, (path = new SplitPath(text)))
  return path
}
