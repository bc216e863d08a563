/** What a derivation says of itself beside its builder: as variables, or as one JSON object. */
import type { StoreDerivation } from './derivation-text.ts'
import { isObject } from './structured-json.ts'

const STRUCTURED = '__json'

type Described = Pick<StoreDerivation, 'env'>

export const isStructured = ({ env }: Described): boolean =>
  env.some(([name]) => name === STRUCTURED)

/** Words of an attribute; undefined where it is not given. Only structured attributes have others below them. */
export function wordsOf({ env }: Described, ...path: readonly string[]): string[] | undefined {
  const variables = new Map(env)
  const json = variables.get(STRUCTURED)
  if (json === undefined)
    return path.length > 1 ? undefined : variables.get(path.join())?.split(/\s+/).filter(Boolean)
  let value: unknown = JSON.parse(Buffer.from(json, 'latin1').toString('utf8'))
  for (const name of path) {
    if (!isObject(value) || !Object.hasOwn(value, name)) return undefined
    value = value[name]
  }
  return [value].flat().map((word) => (word === true ? '1' : word === false ? '' : String(word)))
}

/** Whether an attribute is set to true. */
export const isSet = (derivation: Described, ...path: readonly string[]): boolean =>
  wordsOf(derivation, ...path)?.[0] === '1'
