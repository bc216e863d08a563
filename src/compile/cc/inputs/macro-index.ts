/** Knows which parsed files define a macro, and repeats an expansion only if one of its definitions differs. */
import { BoundedMap } from '../../../base/bounded-map.ts'
import { memoizeLast } from '../../../base/memoize-last.ts'
import type { Directives, Macro } from './directives.ts'
import { expansionsOf } from './macro-expansions.ts'

const LINES_MAX = 512
const EXPANSIONS_PER_LINE = 8
/** The memory for one name of one file. */
const DEFINITION_BYTES = 150

export interface Expansion {
  /** Undefined if only a real preprocessor can tell. */
  readonly texts: readonly string[] | undefined
  /** The definitions of each name that the expansion has met. */
  readonly used: ReadonlyMap<string, readonly Macro[]>
}

const isSame = (some: readonly Macro[], others: readonly Macro[]): boolean =>
  some.length === others.length &&
  some.every(
    ({ body, parameters }, at) => body === others[at]?.body && parameters === others[at].parameters,
  )

export class MacroIndex {
  readonly #onGrowth: ((bytes: number) => void) | undefined
  readonly #indexed = new WeakSet<Directives>()
  readonly #definers = new Map<string, Directives[]>()
  readonly #expansions = new BoundedMap<string, readonly Expansion[]>(LINES_MAX)

  constructor(onGrowth?: (bytes: number) => void) {
    this.#onGrowth = onGrowth
  }

  /** Returns a function that gives the distinct definitions of a macro, in the order of `files`. */
  readonly definitionsIn = memoizeLast((files: readonly Directives[]) => {
    for (const file of files) if (!this.#indexed.has(file)) this.#add(file)
    const positions = new Map(files.map((file, at) => [file, at]))
    const known = new Map<string, readonly Macro[]>()
    return (name: string): readonly Macro[] => {
      let macros = known.get(name)
      if (macros === undefined) {
        const all = (this.#definers.get(name) ?? [])
          .flatMap((file) => positions.get(file) ?? [])
          .toSorted((a, b) => a - b)
          .flatMap((at) => files[at]?.macros(name) ?? [])
        macros =
          all.length < 2 ? all : [...new Map(all.map((one) => [JSON.stringify(one), one])).values()]
        known.set(name, macros)
      }
      return macros
    }
  })

  expand(line: string, files: readonly Directives[]): Expansion {
    const definitionsOf = this.definitionsIn(files)
    const earlier = this.#expansions.get(line) ?? []
    const same = earlier.find(({ used }) =>
      used.entries().every(([name, macros]) => isSame(macros, definitionsOf(name))),
    )
    if (same !== undefined) return same
    const used = new Map<string, readonly Macro[]>()
    const texts = expansionsOf(line, (name) => {
      used.set(name, definitionsOf(name))
      return definitionsOf(name)
    })
    this.#expansions.setNewest(line, [{ texts, used }, ...earlier].slice(0, EXPANSIONS_PER_LINE))
    return { texts, used }
  }

  #add(file: Directives): void {
    const names = file.macroNames()
    for (const name of names) {
      const definers = this.#definers.get(name)
      if (definers === undefined) this.#definers.set(name, [file])
      else definers.push(file)
    }
    this.#indexed.add(file)
    this.#onGrowth?.(names.size * DEFINITION_BYTES)
  }
}
