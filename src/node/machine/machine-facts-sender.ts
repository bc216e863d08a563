/**
 * Sends a machine's facts only when they change, tracked per connection. They are only for display, and a root may hear
 * from ten thousand nodes every few seconds.
 */
import { sameLists } from '../../base/same-lists.ts'
import type { MachineFact } from '../../wire/machines/machine-fact.ts'

export class MachineFactsSender {
  /** The facts last sent, and the sequence number of the first message that carried them. */
  #told: { readonly facts: readonly MachineFact[]; readonly seq: number } | undefined
  #isHeard = false

  /** Returns the machine properties to include in message `seq`, or undefined if the peer has acknowledged them. */
  next(facts: readonly MachineFact[] | undefined, seq: number): MachineFact[] | undefined {
    if (facts === undefined) return undefined
    const told = this.#told
    if (told === undefined || !sameLists(facts, told.facts, isSame)) this.#told = { facts, seq }
    else if (this.#isHeard) return undefined
    this.#isHeard = false
    return [...facts]
  }

  /** Records that the peer has received all messages up to `ackSeq`. */
  heard(ackSeq: number): void {
    if (this.#told !== undefined && ackSeq >= this.#told.seq) this.#isHeard = true
  }
}

const isSame = (a: MachineFact, b: MachineFact): boolean =>
  a === b || JSON.stringify(a) === JSON.stringify(b)
