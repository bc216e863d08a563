/** Reads a Nix derivation's attributes, from environment variables or from structured attributes (`__json`). */
import { MeshError, messageOf } from '../../base/errors.ts'
import type { NixDerivation } from './derivation-text.ts'
import { parseNixPath } from '../encoding/store-path.ts'
import { isObject } from '../encoding/structured-json.ts'

type Described = Pick<NixDerivation, 'env' | 'outputs'>

/** Reads a Nix derivation's attributes, parsing its `__json` only once. */
export class Attributes {
  readonly isStructured: boolean
  readonly #variables: ReadonlyMap<string, string>
  readonly #structured: unknown

  /** Throws MESH0201 if `__json` is not a JSON object. */
  constructor({ env, outputs }: Described) {
    this.#variables = new Map(env)
    // To Guix, `__json` is an ordinary variable.
    const isGuix = parseNixPath(outputs[0]?.path ?? '')?.nixStore === '/gnu/store'
    const json = isGuix ? undefined : this.#variables.get('__json')
    this.isStructured = json !== undefined
    if (json !== undefined)
      this.#structured = parseObject(Buffer.from(json, 'latin1').toString('utf8'))
  }

  /** Returns how many levels of lists and sets the attributes have. */
  depth(): number {
    let depth = 0
    for (let level = [this.#structured].filter(isNested); level.length > 0; depth++)
      level = level.flatMap((value): unknown[] => Object.values(value)).filter(isNested)
    return depth
  }

  has(name: string): boolean {
    return isObject(this.#structured)
      ? Object.hasOwn(this.#structured, name)
      : this.#variables.has(name)
  }

  /** Returns an attribute as a list of words, or undefined if unset. Only structured attributes can be nested. */
  wordsOf(...path: readonly string[]): string[] | undefined {
    if (!this.isStructured)
      return path.length > 1
        ? undefined
        : this.#variables.get(path.join())?.split(/\s+/).filter(Boolean)
    let value = this.#structured
    for (const name of path) {
      if (!isObject(value) || !Object.hasOwn(value, name)) return undefined
      if (value[name] === null) return undefined
      value = value[name]
    }
    return [value].flat().map(wordOf)
  }
}

const isNested = (value: unknown): value is object => typeof value === 'object' && value !== null

function wordOf(value: unknown): string {
  if (typeof value === 'boolean') return value ? '1' : ''
  // `String` throws for an object with a key `toString`.
  return typeof value === 'string' ? value : JSON.stringify(value)
}

function parseObject(json: string): unknown {
  try {
    const value: unknown = JSON.parse(json)
    if (isObject(value)) return value
    throw new Error('it is another kind of value')
  } catch (error) {
    throw new MeshError('MESH0201', `__json of a derivation is no JSON object: ${messageOf(error)}`)
  }
}

export const isAttributeTrue = (derivation: Described, ...path: readonly string[]): boolean =>
  new Attributes(derivation).wordsOf(...path)?.[0] === '1'
