/**
 * The files by which `mesh with --tests` and the resident client talk about one run of a harness: the list of its
 * tests, and a line for each run of a test.
 */
import { appendFileSync } from 'node:fs'
import * as z from 'zod'
import type { CProgram } from '../../install/c-program.ts'
import { readOrEmptySync } from '../../io/fs/read-or-empty.ts'
import { quietly } from '../build/build-log.ts'

/** The variable with the path of the list. */
export const LIST_ENV = 'MESH_TESTS'

export const OBSERVER: CProgram = {
  name: 'mesh-test',
  sources: [
    '../compile/testing/observer/mesh-test.c',
    ...['paths', 'attributes', 'file-calls', 'filter', 'result'].map(
      (part) => `../compile/testing/observer/${part}.c`,
    ),
  ],
  mustBeStatic: true,
}

export const ListedTest = z.object({
  name: z.string(),
  words: z.array(z.string()),
  /** The test's own timeout; 0 for none. */
  limitMs: z.number(),
  /** The time of its last run. */
  ms: z.number().optional(),
  localReason: z.string().optional(),
  /** Whether the harness starts it only after certain others. */
  isOrdered: z.boolean().optional(),
})
export type ListedTest = z.infer<typeof ListedTest>

export const TestList = z.object({
  /** Real paths. */
  buildDirectory: z.string(),
  sourceDirectory: z.string(),
  /** A test may spend this time on the mesh, beyond twice its timeout. */
  graceMs: z.number(),
  tests: z.array(ListedTest),
})
export type TestList = z.infer<typeof TestList>

const TestRunLine = z.object({
  id: z.int(),
  /** Set when the run begins or ends on the mesh, and absent when a local run ends. */
  outcome: z.enum(['remote', 'local']).optional(),
  node: z.string().optional(),
  ms: z.number().optional(),
  /** Why later runs should not try the mesh either. */
  lastingReason: z.string().optional(),
})
export type TestRunLine = z.infer<typeof TestRunLine>

const runsPathOf = (listPath: string): string => `${listPath}.runs`

export const addTestRun = (listPath: string, line: TestRunLine): void =>
  quietly(() => appendFileSync(runsPathOf(listPath), `${JSON.stringify(line)}\n`))

export function readTestRuns(listPath: string): TestRunLine[] {
  const lines: TestRunLine[] = []
  for (const text of readOrEmptySync(runsPathOf(listPath)).split('\n'))
    quietly(() => void lines.push(TestRunLine.parse(JSON.parse(text))))
  return lines
}

/** Finds tests by their commands, to which a harness may have added arguments. */
export class TestsByCommand {
  readonly #tests: readonly ListedTest[]
  readonly #ids: ReadonlyMap<string, number[]>

  constructor(tests: readonly ListedTest[]) {
    this.#tests = tests
    this.#ids = Map.groupBy(tests.keys(), (id) => tests[id]?.words.join('\0') ?? '')
  }

  /** Returns the tests that have the command of this one, and so cannot be told from it. */
  alike(id: number): ListedTest[] {
    const ids = this.#ids.get(this.#tests[id]?.words.join('\0') ?? '') ?? []
    return ids.flatMap((one) => this.#tests[one] ?? [])
  }

  /** Of several tests with one command, returns the one with the longest timeout. */
  find(words: readonly string[]): number | undefined {
    const limitOf = (id: number): number => this.#tests[id]?.limitMs || Number.MAX_VALUE
    for (let count = words.length; count > 0; count -= 1) {
      const ids = this.#ids.get(words.slice(0, count).join('\0'))
      if (ids !== undefined) return ids.toSorted((a, b) => limitOf(b) - limitOf(a))[0]
    }
    return undefined
  }
}
