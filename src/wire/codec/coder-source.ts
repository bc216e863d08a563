/**
 * Accumulates the generated JavaScript of one schema coder. Only this program's schemas go into the source, never data:
 * values that the code needs are passed by name.
 */
import { USE_SLOW_PATH } from './cbor-writer.ts'

export class CodecSourceBuilder {
  readonly #names = new Map<unknown, string>([[USE_SLOW_PATH, 'USE_SLOW_PATH']])

  /** Returns the identifier by which the generated code refers to `value`. */
  name(value: unknown): string {
    const name = this.#names.get(value) ?? `given${this.#names.size}`
    this.#names.set(value, name)
    return name
  }

  evaluate(expression: string): unknown {
    const names = [...this.#names.values()].join()
    const body = `'use strict';const [${names}] = values;return ${expression}`
    // oxlint-disable-next-line typescript/no-implied-eval -- of schemas alone
    return Reflect.apply(new Function('values', body), undefined, [[...this.#names.keys()]])
  }
}
