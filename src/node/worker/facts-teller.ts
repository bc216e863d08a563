/**
 * Facts of a machine are told once and again when they change, not in each message: they are for people, and
 * a root hears of ten thousand nodes every few seconds. One per connection. Pure.
 */
import { sameLists } from '../../base/same-lists.ts'
import type { Fact } from '../../wire/machines/machine-fact.ts'

export class FactsTeller {
  /** What was told last, and with which message. */
  #told: { readonly facts: readonly Fact[]; readonly seq: number } | undefined
  #isHeard = false

  /** What the message with this number is to say of them; undefined where the other side knows. */
  next(facts: readonly Fact[] | undefined, seq: number): Fact[] | undefined {
    if (facts === undefined) return undefined
    const told = this.#told
    if (told === undefined || !sameLists(facts, told.facts, isSame)) this.#told = { facts, seq }
    else if (this.#isHeard) return undefined
    this.#isHeard = false
    return [...facts]
  }

  /** The other side has taken in all messages up to this one. */
  heard(ackSeq: number): void {
    if (this.#told !== undefined && ackSeq >= this.#told.seq) this.#isHeard = true
  }
}

const isSame = (a: Fact, b: Fact): boolean => a === b || JSON.stringify(a) === JSON.stringify(b)
