/**
 * Decides whether a test has seen on a worker what it would see here. The observer lists each path that the test has
 * used or looked for, and each must be now as the job had it.
 */
import { dirname } from 'node:path'
import { isInside } from '../cc/job/relocation.ts'
import { because, type LocalReason, type UncachedReason } from '../local/local-reason.ts'
import {
  findItem,
  findListing,
  identityAt,
  listingAt,
  statusOf,
  type View,
} from './inputs/layer.ts'

/** A file, directory or link that a test has left. */
interface Output {
  readonly kind: 'file' | 'dir' | 'link'
  readonly mode: number
  readonly modifiedAtNs: bigint
}

export interface Observation {
  readonly found: ReadonlySet<string>
  readonly missed: ReadonlySet<string>
  readonly written: ReadonlySet<string>
  /** The written files whose earlier contents, or absence, the test cannot have seen. */
  readonly overwritten: ReadonlySet<string>
  readonly listed: ReadonlySet<string>
  readonly started: ReadonlySet<string>
  /** The files whose contents the test has asked for in vain. */
  readonly wanted: ReadonlySet<string>
  /** The directories that it has opened or found readable. */
  readonly readable: ReadonlySet<string>
  /** The entries that it has found writable without changing them. */
  readonly writable: ReadonlySet<string>
  /** The entries of which it was told that they have no extended attributes. */
  readonly plain: ReadonlySet<string>
  /** The entries of the system at which a lookup has failed, and which this machine seems to have. */
  readonly unsent: ReadonlySet<string>
  /** The directories between which it has moved or linked a file. */
  readonly moved: ReadonlySet<string>
  readonly outputs: ReadonlyMap<string, Output>
  /** Why the observer has ended the test, or has no verdict. */
  readonly doubt: { readonly what: string; readonly detail: string } | undefined
  readonly end: { readonly code: number } | { readonly signal: number } | undefined
  readonly ms: number
  readonly cpuMs: number
  /** The start and the end of the test, by the worker's clock. */
  readonly startNs: bigint
  readonly endNs: bigint
}

const OUTPUT_KINDS: Readonly<Record<string, Output['kind']>> = { f: 'file', D: 'dir', l: 'link' }

/** The reasons for the observer's doubts. Those in `PASSING` may not hold for the next run. */
const DOUBTS: Readonly<Record<string, (detail: string) => UncachedReason>> = {
  call: (name) => because('deniedCall', name),
  denied: (path) => because('deniedFile', path),
  device: (path) => because('device', path),
  devices: (path) => because('listsDevices', path),
  other: () => because('foreignProcess'),
  lock: (path) => because('locksFile', path),
  format: (path) => because('unknownProgramFormat', path),
  limit: () => because('resourceLimit'),
  network: () => because('network'),
  write: (path) => because('writesOutside', path),
  update: (path) =>
    /\.(?:gcda|profraw)$/.test(path) ? because('coverage') : because('updatesInPlace', path),
  output: (path) => because('unreturnableOutput', path),
  process: () => because('leavesProcess'),
  input: () => because('readsStdin'),
  name: () => because('unreportableName'),
  size: () => because('largeTest'),
  time: () => because('workerTimeout'),
  space: () => because('workerExhausted'),
  killed: () => because('workerExhausted'),
  debugger: () => because('sawTracer'),
}
const PASSING = /^(?:time|space|killed|debugger|limit)$/

export function parseObservation(trace: Buffer): Observation {
  const text = trace.toString()
  const lines = Map.groupBy(text.split('\n'), (line) => line.charAt(0))
  const textsOf = (kind: string): string[] => lines.get(kind)?.map((line) => line.slice(1)) ?? []
  const pathsOf = (kind: string): Set<string> => new Set(textsOf(kind))
  const outputs = Object.entries(OUTPUT_KINDS).flatMap(([letter, kind]) =>
    textsOf(letter).map((line): [string, Output] => {
      const [, mode, atNs = '0', path = ''] = /^(\d+) (\d+) (.*)$/s.exec(line) ?? []
      return [path, { kind, mode: Number(mode), modifiedAtNs: BigInt(atNs) }]
    }),
  )
  const [, what, detail = ''] = /^(\w+) (.*)$/s.exec(textsOf('!')[0] ?? '') ?? []
  const [, how, number] = /^(exit|signal) (\d{1,3})$/.exec(textsOf('=')[0] ?? '') ?? []
  const [ms = 0n, cpuMs = 0n, startNs = 0n, endNs = 0n] =
    textsOf('T')[0]?.match(/\d+/g)?.map(BigInt) ?? []
  const doubt = what ?? (text.includes('\uFFFD') ? 'name' : undefined)
  return {
    found: pathsOf('+'),
    missed: pathsOf('-'),
    written: pathsOf('w'),
    listed: pathsOf('d'),
    started: pathsOf('x'),
    wanted: pathsOf('s'),
    outputs: new Map(outputs),
    overwritten: pathsOf('o'),
    readable: pathsOf('r'),
    writable: pathsOf('p'),
    plain: pathsOf('a'),
    unsent: pathsOf('u'),
    moved: pathsOf('m'),
    ms: Number(ms),
    cpuMs: Number(cpuMs),
    startNs,
    endNs,
    doubt: doubt === undefined ? undefined : { what: doubt, detail },
    end:
      how === undefined
        ? undefined
        : how === 'exit'
          ? { code: Number(number) }
          : { signal: Number(number) },
  }
}

export interface Refusal {
  readonly reason: LocalReason
  /** Whether later runs of the test would meet it too. */
  readonly isLasting: boolean
}

/** Returns why the test must run here, whatever files a job has. */
export function refusalOf({ doubt }: Observation): Refusal | undefined {
  const reason =
    doubt && Object.hasOwn(DOUBTS, doubt.what) ? DOUBTS[doubt.what]?.(doubt.detail) : undefined
  return reason === undefined ? undefined : { reason, isLasting: !PASSING.test(doubt?.what ?? '') }
}

/** How a job's files differ from this machine's, in what the test has used. */
export interface Differences {
  /** The paths that exist here, and that the job had not, or not with their contents. */
  readonly lacked: readonly string[]
  /** The directories of which it had not all entries. */
  readonly unlisted: readonly string[]
  /** The entries for which the observer has ended the test, although it lacked nothing in them. */
  readonly needless: readonly string[]
  /** The paths that have changed since the job was planned. */
  readonly changed: readonly string[]
  /** The paths that only the sandbox has. */
  readonly foreign: readonly string[]
}

/**
 * Returns the files that the test would have overwritten in the same way here, whatever has been written to them
 * meanwhile. Tests often share the names of their scratch files, and its result is that of running last.
 */
export function findReplaceable(view: View, { overwritten, outputs }: Observation): Set<string> {
  const isReplaceable = (path: string): boolean => {
    const [status, output] = [statusOf(path), outputs.get(path)]
    if (!status?.isFile() || status.nlink > 1 || status.uid !== process.getuid?.()) return false
    // Truncation keeps the mode.
    const isAlike = output === undefined || (status.mode & 0o7777) === output.mode
    const isListed = findListing(view, dirname(path)) !== undefined
    return isAlike && isListed && (status.mode & 0o600) === 0o600
  }
  return new Set(overwritten.values().filter(isReplaceable))
}

export function differencesOf(view: View, observation: Observation): Differences {
  const { found, missed, written, listed, wanted, unsent, doubt } = observation
  const replaceable = findReplaceable(view, observation)
  const lacked = [...wanted]
  const [changed, foreign]: [string[], string[]] = [[], []]
  for (const path of found.union(missed).union(written)) {
    if (path === '/' || path === '/tmp' || replaceable.has(path)) continue
    const [then, now] = [findItem(view, path)?.identity, identityAt(path)]
    if (then === undefined && now !== undefined) lacked.push(path)
    else if (then !== now) changed.push(path)
    else if (then === undefined && !missed.has(path) && !written.has(path)) foreign.push(path)
  }
  const unlisted = [...listed].filter((path) => findListing(view, path) !== listingAt(path))
  const needless = [...(doubt?.what === 'unsent' ? unsent : [])].filter(
    (path) => !lacked.some((one) => isInside(one, path)),
  )
  return { lacked, unlisted, needless, changed, foreign }
}

/**
 * Forgets the temporary files that the test has made and removed, if another test of this run has made one of the same
 * name here. Unless the harness orders the two, this test could have run first.
 */
export function withoutNamesakes(
  observation: Observation,
  isOfOtherTest: (path: string) => boolean,
): Observation {
  const { found, missed, written, outputs } = observation
  const gone = new Set(
    written
      .values()
      .filter((path) => missed.has(path) && !outputs.has(path) && isOfOtherTest(path)),
  )
  return {
    ...observation,
    found: found.difference(gone),
    missed: missed.difference(gone),
    written: written.difference(gone),
  }
}
