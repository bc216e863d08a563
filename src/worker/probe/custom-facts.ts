/**
 * Machine facts reported by the operator's own programs, such as a licence or a graphics card.
 *
 * A program prints lines: `NAME=VALUE` is a fact, and `feature NAME` a feature that derivations may require. Blank
 * lines and # comments are ignored, and values are unquoted. A fact is also the feature `NAME-VALUE`, if that is a
 * valid name. If a program fails, the node withdraws the facts of its earlier runs.
 */
import { isUtf8 } from 'node:buffer'
import { mkdir, mkdtemp } from 'node:fs/promises'
import { join } from 'node:path'
import { decodeText } from '../../base/text.ts'
import { removeTree } from '../../files/threads/remove-job.ts'
import { Feature } from '../../wire/core/names.ts'
import type { BuildEnd, Executor } from '../executor/executor.ts'
import {
  OPERATOR_PROGRAM_TIMEOUT_MS,
  OPERATOR_OUTPUT_BYTES_MAX,
  runOperatorProgram,
} from '../host/operator-program.ts'
import { SEARCH_PATH } from '../../io/fs/tool-path.ts'
import { oneLine } from './machine-property.ts'
import { extensionInFeature } from '../../wire/jobs/job-extensions.ts'

export const CUSTOM_FACTS_MAX = 32
const FACT_VALUE_CHARS_MAX = 256
/** Features that only the built-in probes may report. */
export const PROBED_FEATURES = ['native', 'kvm', 'secure'] as const

interface CustomFact {
  readonly name: string
  readonly value: string
  /** The program that printed the fact, and a note if the fact is not also a feature. */
  readonly how: string
}

export interface CustomFacts {
  readonly facts: readonly CustomFact[]
  /** Sorted, no duplicates. */
  readonly features: readonly string[]
  /** Errors of the programs, one line each. */
  readonly problems: readonly string[]
}

export const NO_CUSTOM_FACTS: CustomFacts = { facts: [], features: [], problems: [] }

export function parseFacts(path: string, output: string): CustomFacts {
  const facts = new Map<string, CustomFact>()
  const features = new Set<string>()
  const problems: string[] = []
  const wrong = (line: number, what: string): void => {
    problems.push(`facts ${path}: line ${line}: ${what}`)
  }
  for (const [at, raw] of output.split('\n').entries()) {
    const line = raw.trim()
    if (line === '' || line.startsWith('#')) continue
    const feature = /^feature\s+(\S+)$/.exec(line)?.[1]
    const [, name, value] = /^([^=\s]+)=(.*)$/.exec(line) ?? []
    const word = feature ?? name
    if (word === undefined) {
      wrong(at + 1, `${JSON.stringify(oneLine(line, 64))} is neither NAME=VALUE nor "feature NAME"`)
    } else if (!Feature.safeParse(word).success) {
      wrong(at + 1, `${JSON.stringify(oneLine(word, 64))}: a name has 1-64 of a-z 0-9 _ . + -`)
    } else if (isReservedFeature(word)) {
      wrong(at + 1, `${word} is detected by the node itself`)
    } else if (feature !== undefined) {
      features.add(feature)
    } else if (facts.size < CUSTOM_FACTS_MAX || facts.has(word)) {
      facts.set(word, {
        name: word,
        value: oneLine(unquoted(value ?? ''), FACT_VALUE_CHARS_MAX),
        how: path,
      })
    } else {
      wrong(at + 1, `${word} is more than the ${CUSTOM_FACTS_MAX} facts that are allowed`)
    }
  }
  for (const fact of facts.values()) {
    const joined = Feature.safeParse(`${fact.name}-${fact.value.toLowerCase()}`)
    if (joined.success) features.add(joined.data)
    else facts.set(fact.name, { ...fact, how: `${path}; its value makes no name of a feature` })
  }
  return { facts: [...facts.values()], features: [...features].toSorted(), problems }
}

/** The value without quotes and escapes, as in /etc/os-release, whose values follow the quoting rules of a shell. */
function unquoted(value: string): string {
  const [, double, single] = /^(?:"((?:[^"\\]|\\.)*)"|'([^']*)')$/.exec(value) ?? []
  return double?.replaceAll(/\\([$`"\\])/g, '$1') ?? single ?? value
}

export const isReservedFeature = (feature: string): boolean =>
  PROBED_FEATURES.some((reserved) => reserved === feature) ||
  extensionInFeature(feature) !== undefined

/** Runs all facts programs concurrently, so that timeouts do not add up. For duplicate names the first path wins. */
export async function collectCustomFacts(
  executor: Executor,
  options: {
    readonly paths: readonly string[]
    /** Parent of the programs' working directories; created if missing. */
    readonly directory: string
    readonly signal: AbortSignal
    readonly limitMs?: number
  },
): Promise<CustomFacts> {
  const { paths, directory, signal, limitMs = OPERATOR_PROGRAM_TIMEOUT_MS } = options
  if (paths.length === 0) return NO_CUSTOM_FACTS
  await mkdir(directory, { recursive: true, mode: 0o700 })
  const own = await mkdtemp(join(directory, 'facts-'))
  try {
    const answers = await Promise.all(
      paths.map(async (path, index): Promise<CustomFacts> => {
        const place = join(own, `${index}`)
        await mkdir(place, { mode: 0o700 })
        const { end, output } = await runOperatorProgram(executor, {
          attempt: `facts${index}`,
          path,
          env: { PATH: SEARCH_PATH, HOME: '/build/home', TMPDIR: '/build/tmp', LC_ALL: 'C' },
          directory: place,
          limitMs,
          signal,
        })
        const problem =
          problemOf(end, limitMs) || (isUtf8(output) ? '' : 'printed text that is not UTF-8')
        return problem === ''
          ? parseFacts(path, decodeText(output))
          : { ...NO_CUSTOM_FACTS, problems: [`facts ${path} ${problem}`] }
      }),
    )
    return merged(answers)
  } finally {
    await removeTree(own)
  }
}

function merged(answers: readonly CustomFacts[]): CustomFacts {
  const facts = new Map<string, CustomFact>()
  for (const fact of answers.flatMap((answer) => answer.facts))
    if (!facts.has(fact.name) && facts.size < CUSTOM_FACTS_MAX) facts.set(fact.name, fact)
  return {
    facts: [...facts.values()],
    features: [...new Set(answers.flatMap(({ features }) => features))].toSorted(),
    problems: answers.flatMap(({ problems }) => problems),
  }
}

function problemOf(end: BuildEnd, limitMs: number): string {
  switch (end.kind) {
    case 'exited':
      return end.code === 0 ? '' : `ended with ${end.code}`
    case 'signalled':
      return `was ended by ${end.signal}`
    case 'limit':
      return end.limit === 'log'
        ? `printed more than ${OPERATOR_OUTPUT_BYTES_MAX} bytes`
        : `did not answer within ${limitMs / 1000} s`
    case 'builder-not-found':
    case 'crashed':
    case 'infrastructure':
      return `cannot be run: ${oneLine(end.message, FACT_VALUE_CHARS_MAX)}`
    case 'cancelled':
      return 'was not waited for'
  }
}
