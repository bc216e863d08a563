/** Finds the tests of a file, from imports and from the table of indirect tests. */
import { globSync } from 'node:fs'
import { dirname } from 'node:path'
import { importsIn, ROOT } from './checkout.ts'
import { secondsOf } from './durations.ts'
import { INDIRECT_TESTS } from './indirect-tests.ts'

const isTest = (file: string): boolean => file.endsWith('.test.ts')

const fastestFirst = (tests: readonly string[]): string[] =>
  tests.toSorted().toSorted((a, b) => secondsOf(a) - secondsOf(b))

export const filesMatching = (glob: string): string[] => globSync(glob, { cwd: ROOT })
export const testsMatching = (glob: string): string[] =>
  fastestFirst(filesMatching(`test/${glob}.test.ts`))

type Relation = ReadonlyMap<string, readonly string[]>

function importersAmong(files: readonly string[], kind: 'values' | 'types'): Relation {
  const importers = new Map<string, string[]>()
  for (const file of files.filter((one) => /\.tsx?$/.test(one)))
    for (const imported of importsIn(file, kind))
      importers.set(imported, [...(importers.get(imported) ?? []), file])
  return importers
}

export class TestFinder {
  readonly #tests: ReadonlySet<string>
  readonly #importers: Relation
  readonly #typeImporters: Relation
  readonly #rows = Object.entries(INDIRECT_TESTS).map(([files, tests]) => ({
    files: new Set(filesMatching(files)),
    tests: tests.flatMap(testsMatching),
  }))

  constructor(files: readonly string[]) {
    this.#tests = new Set(files.filter(isTest))
    this.#importers = importersAmong(files, 'values')
    this.#typeImporters = importersAmong(files, 'types')
  }

  /** Returns the tests of a file, most specific first. A test that merely loads it through many modules is not among them. */
  testsOf(file: string): string[] {
    if (isTest(file)) return this.#tests.has(file) ? [file] : []
    const namesake = file.replace(/^src\/(.*)\.\w+$/, 'test/$1.test.ts')
    const isInRoom = (test: string): boolean => dirname(test) === dirname(namesake)
    const importers = this.#importersOf(file)
    const direct = fastestFirst(importers.filter(isTest))
    const loading = this.#testsLoading(file)
    const ranked = [
      this.#tests.has(namesake) ? [namesake] : [],
      direct.filter(isInRoom),
      direct,
      file.startsWith('src/') ? loading.filter(isInRoom) : loading,
      this.#listedFor(file),
      fastestFirst(importers.flatMap((one) => this.#importersOf(one)).filter(isTest)),
      importers.flatMap((one) => this.#listedFor(one)),
    ]
    return [...new Set(ranked.flat())]
  }

  /** Imports of types count only for a file that has nothing else. */
  #importersOf(file: string): readonly string[] {
    return this.#importers.get(file) ?? this.#typeImporters.get(file) ?? []
  }

  /** Returns the tests that import the file through any number of modules, nearest first. */
  #testsLoading(file: string): string[] {
    const reached = new Set([file])
    for (const one of reached) for (const importer of this.#importersOf(one)) reached.add(importer)
    return [...reached].filter(isTest)
  }

  #listedFor(file: string): string[] {
    return this.#rows.flatMap(({ files, tests }) => (files.has(file) ? tests : []))
  }
}
