/** The fuzzing loop. Each iteration is reproducible from its target, seed and number. */
import { MeshError, messageOf } from '../../src/base/errors.ts'
import { Dice } from '../sim/dice.ts'
import { mutated } from './mutate.ts'
import type { Decoder, Started, Target } from './target.ts'

/** Maximum length of an acceptable error message. */
const MESSAGE_CHARS_MAX = 4_096
/** Length of the message prefix that identifies a kind of finding. The rest often quotes the input. */
const KIND_CHARS_MAX = 40
/** Maximum printed length of an input. */
const INPUT_CHARS_MAX = 4_000

export type Outcome = 'taken' | 'refused'

/** A bug found in a target, with the details needed to reproduce it. */
export class Finding extends Error {
  override readonly name = 'Finding'
  /** Deduplication key, from the error message and its top stack frame. */
  readonly kind: string

  constructor(place: Place, input: Uint8Array | undefined, cause: unknown) {
    const { target, seed, iteration } = place
    const text = input === undefined ? '' : Buffer.from(input).toString('base64')
    const shown = text.length > INPUT_CHARS_MAX ? `${text.slice(0, INPUT_CHARS_MAX)}…` : text
    super(
      [
        `${target}: ${cause instanceof Error ? (cause.stack ?? cause.message) : String(cause)}`,
        ...(input === undefined ? [] : [`input of ${input.byteLength} bytes: ${shown}`]),
        `again: npm run fuzz -- ${target} --seed ${seed} --first ${iteration} --iterations 1`,
      ].join('\n'),
      { cause },
    )
    const [what = '', where = ''] = String(cause instanceof Error ? cause.stack : cause).split(
      '\n    at ',
    )
    this.kind = `${what.slice(0, KIND_CHARS_MAX).replaceAll(/\d+/g, '0')} ${where}`
  }
}

export interface Place {
  readonly target: string
  readonly seed: number
  readonly iteration: number
}

/** A target that is ready to be tried. */
export interface Tried extends AsyncDisposable {
  /** Runs one iteration, and throws a Finding on a bug. Only asynchronous targets return a promise. */
  iterate(seed: number, iteration: number): Outcome | Promise<Outcome>
  /** How long the target itself took the last time. */
  readonly spentMs: number
}

export async function open(target: Target): Promise<Tried> {
  return 'start' in target
    ? new TriedMachine(target.name, await target.start())
    : new TriedDecoder(target)
}

class TriedDecoder implements Tried {
  readonly #decoder: Decoder
  spentMs = 0

  constructor(decoder: Decoder) {
    this.#decoder = decoder
  }

  iterate(seed: number, iteration: number): Outcome | Promise<Outcome> {
    const { name, samples, form, run } = this.#decoder
    const input = mutated(diceOf(seed, iteration), samples, form)
    const startedMs = performance.now()
    const over = (outcome: Outcome): Outcome => {
      this.spentMs = performance.now() - startedMs
      return outcome
    }
    const judge = (error: unknown): Outcome =>
      over(refusalOf(error) ?? fail({ target: name, seed, iteration }, input, error))
    try {
      const given: unknown = run(input)
      return given instanceof Promise ? given.then(() => over('taken'), judge) : over('taken')
    } catch (error) {
      return judge(error)
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {}
}

class TriedMachine implements Tried {
  readonly #name: string
  readonly #started: Started
  spentMs = 0

  constructor(name: string, started: Started) {
    this.#name = name
    this.#started = started
  }

  async iterate(seed: number, iteration: number): Promise<Outcome> {
    const startedMs = performance.now()
    try {
      await this.#started.play(diceOf(seed, iteration))
      this.spentMs = performance.now() - startedMs
      return 'taken'
    } catch (error) {
      return fail({ target: this.#name, seed, iteration }, undefined, error)
    }
  }

  [Symbol.asyncDispose](): Promise<void> {
    return Promise.resolve(this.#started[Symbol.asyncDispose]())
  }
}

function fail(place: Place, input: Uint8Array | undefined, error: unknown): never {
  throw new Finding(place, input, error)
}

/** Treats an error as a clean rejection only if it is a MeshError with a non-empty, bounded message. */
function refusalOf(error: unknown): Outcome | undefined {
  if (!(error instanceof MeshError)) return undefined
  const { length } = messageOf(error)
  return length > 0 && length <= MESSAGE_CHARS_MAX ? 'refused' : undefined
}

/** Returns the random generator of one iteration. Adjacent seeds and iterations are uncorrelated. */
function diceOf(seed: number, iteration: number): Dice {
  return new Dice(Math.imul(seed, 0x27d4eb2f) + iteration)
}
