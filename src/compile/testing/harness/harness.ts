/** The interface to a harness, such as ctest. The harness itself still selects, orders and judges them. */
import type { Context } from '../../../client/invocation/context.ts'
import type { ListedTest } from '../list.ts'

/** Thrown if mesh cannot come between a harness and its tests. The command then runs unchanged. */
export class UnsupportedHarness extends Error {}

export interface HarnessTest extends ListedTest {
  /** Set if the harness must start the test itself. */
  readonly isUnwrappable?: boolean
}

/** A test in the harness's log. */
export interface Verdict {
  /** The position in `tests`. */
  readonly id: number
  /** Set if several tests share a command, and so one `id`. */
  readonly name?: string | undefined
  readonly ms: number
  readonly hasFailed: boolean
}

export interface Launch {
  /** The start of a wrapped command. The timeout in seconds, the position in `tests` or `any`, and the test follow. */
  readonly wrapper: readonly string[]
  /** The positions of the tests that mesh should start. */
  readonly wrapped: ReadonlySet<number>
  readonly jobs: number
  readonly localCpus: number
  /** The beginning of the paths that the harness may use for files of this run. */
  readonly stem: string
}

export interface Harness {
  readonly buildDirectory: string
  readonly sourceDirectory: string
  readonly graceMs: number
  /** Each has the time that the harness has recorded, if any. */
  readonly tests: readonly HarnessTest[]
  launch(how: Launch): { readonly words: readonly string[]; readonly env: Context['env'] }
  /** Returns the verdicts that the harness has logged since that time. */
  verdictsSince(wallMs: number): Verdict[]
}

export const LOCAL_BY_PROPERTY = {
  alone: 'it must run alone',
  fixture: 'it sets up or needs a fixture',
  resources: 'it needs several CPUs or a resource',
} as const

/** Returns the value of the last of some options, in the form `--name value`, `--name=value` or `-xvalue`. */
export function optionValueOf(words: readonly string[], ...names: string[]): string | undefined {
  const values = words.flatMap((word, at) =>
    names.flatMap((name) => {
      const joined = name.startsWith('--') ? `${name}=` : name
      if (word === name) return words[at + 1] ?? ''
      return word.startsWith(joined) ? word.slice(joined.length) : []
    }),
  )
  return values.at(-1)
}
