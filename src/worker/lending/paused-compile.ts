/** Reads the command of a paused compile from /proc, and ends its processes once another worker has done their work. */
import { readdirSync, readFileSync, readlinkSync, statSync } from 'node:fs'
import { constants } from 'node:os'
import type { Clock } from '../../base/clock.ts'
import { messageOf } from '../../base/errors.ts'
import { withTimeoutFallback } from '../../base/timeout-fallback.ts'
import { fieldIn } from '../../proc/proc-fields.ts'
import { liveStatOf, readShortFile, TICK_MS, type ProcessStat } from '../../proc/process-stat.ts'
import { childrenOf } from '../../proc/process-tree.ts'
import type { StayReason } from '../../wire/jobs/lending.ts'
import {
  NAMES_BYTES_MAX,
  type CompileCommand,
  type EndedCompile,
} from '../../wire/work/moved-compiles.ts'
import type { MovableBuild } from '../executor/executor.ts'
import type { BuildProcess } from '../throttle/process-table.ts'
import { isCCompiler, isGccDriver } from '../throttle/programs.ts'
import type { BuildFiles } from './build-files.ts'
import { checkOutputs, writeOutputs, type ReceivedOutput } from './compile-outputs.ts'
import type { SandboxRoot } from './sandbox-files.ts'
import { StayError } from './stay.ts'

/** A compiler that has had more CPU time stays, since that work would be lost. */
const LOST_MS_MAX = 1_000
/** A compile with one of these limits could fail here and succeed elsewhere. */
const LIMIT = /^Max (?:cpu time|file size|data size|address space) +\d/m
/** The terminal of a Nix builder's log, which a lender has too. */
const LOG_TERMINAL = '/dev/pts/0'
const TIDY_MS_MAX = 60_000
const SIGTERM_BIT = 1n << BigInt(constants.signals.SIGTERM - 1)

export interface PausedCompile {
  /** The paused process: `cc1`, or clang. */
  readonly compiler: BuildProcess
  /** The process whose command is moved: the driver of gcc, or clang. */
  readonly driver: ProcessStat
  readonly command: CompileCommand
}

export interface MovedResult extends Omit<EndedCompile, 'outputs'> {
  readonly outputs: readonly ReceivedOutput[]
}

const driverOf = (compiler: BuildProcess): BuildProcess | undefined =>
  !compiler.program.startsWith('cc1')
    ? compiler
    : isGccDriver(compiler.parent?.program ?? '')
      ? compiler.parent
      : undefined

/** Judges a paused process by what the last scan has read. */
export function whyNotMovable(compiler: BuildProcess): StayReason | undefined {
  if (!isCCompiler(compiler.program) || driverOf(compiler) === undefined) return 'other-program'
  return compiler.stat.ownTicks * TICK_MS > LOST_MS_MAX ? 'under-way' : undefined
}

export const isAlive = ({ pid, startTicks }: ProcessStat): boolean =>
  liveStatOf(pid)?.startTicks === startTicks

const linkOf = (pid: number, name: string): string => readlinkSync(`/proc/${pid}/${name}`, 'latin1')

const wordsOf = (pid: number, name: string): string[] =>
  readFileSync(`/proc/${pid}/${name}`, 'latin1').split('\0').slice(0, -1)

/** The count survives `exec`, so it includes what a wrapper script has written. */
const hasWritten = (pid: number): boolean =>
  fieldIn(readShortFile(`/proc/${pid}/io`), 'syscw') !== '0'

export function pausedCompileOf(
  compiler: BuildProcess,
  { hasLogTerminal }: { readonly hasLogTerminal: boolean },
): PausedCompile {
  const driver = driverOf(compiler)?.stat ?? compiler.stat
  const { pid } = driver
  const isGcc = pid !== compiler.stat.pid
  if (isGcc && hasWritten(compiler.stat.pid)) throw new StayError('under-way')
  if (LIMIT.test(readShortFile(`/proc/${pid}/limits`) ?? ''))
    throw new StayError('unsupported', 'it has a resource limit')
  const isTerminal = hasLogTerminal && linkOf(pid, 'fd/2') === LOG_TERMINAL
  for (const name of isTerminal ? ['fd/0'] : ['fd/0', 'fd/2'])
    if (/^\/dev\/(?:pts\/|tty)/.test(linkOf(pid, name)))
      throw new StayError('unsupported', 'it has a terminal of its own')
  const [argv, env] = [wordsOf(pid, 'cmdline'), wordsOf(pid, 'environ')]
  if ([...argv, ...env].reduce((sum, word) => sum + word.length, 0) > NAMES_BYTES_MAX)
    throw new StayError('unsupported', 'its command is very long')
  // gcc passes all its options to cc1 in a variable, also those with which it was configured.
  const values = (isGcc ? wordsOf(compiler.stat.pid, 'environ') : env).map((variable) =>
    variable.slice(variable.indexOf('=') + 1),
  )
  if ([...argv, ...values].some((word) => /-[\w-]+=native/.test(word)))
    throw new StayError('native')
  const umask = Number.parseInt(fieldIn(readShortFile(`/proc/${pid}/status`), 'Umask') ?? '', 8)
  const [program, cwd] = [linkOf(pid, 'exe'), linkOf(pid, 'cwd')]
  // What was read is of a stranger if the PID has been reused.
  if (argv.length === 0 || Number.isNaN(umask) || !isAlive(driver) || !isAlive(compiler.stat))
    throw new StayError('under-way')
  return { compiler, driver, command: { program, argv, env, cwd, umask, isTerminal } }
}

/** Identifies the mounts that a process sees. The ID of a mount is unique among all namespaces. */
export const mountsOf = (pid: number): string | undefined =>
  readShortFile(`/proc/${pid}/mountinfo`)?.split('\n', 1)[0]

/** Throws unless the paths of the command lead to the program and the directory that the driver has. */
function checkPlaces(root: SandboxRoot, { driver, command }: PausedCompile): void {
  using walk = root.walk()
  const [directory, name] = walk.parentOf(command.program)
  for (const [link, found] of [
    ['root', walk.find('/')?.stats],
    ['cwd', walk.find(command.cwd)?.stats],
    ['exe', directory.lstat(name)],
  ] as const) {
    const own = statSync(`/proc/${driver.pid}/${link}`, { bigint: true })
    if (own.ino !== found?.ino || own.dev !== found.dev)
      throw new StayError('unsupported', `its ${link} is not at its path any more`)
  }
}

/** Call while the driver is stopped. Returns its children, which must die before the outputs are written. */
function checkProcesses({ compiler, driver }: PausedCompile, result: MovedResult): number[] {
  const { pid, startTicks } = compiler.stat
  const children = childrenOf(driver.pid)
  const isGcc = pid !== driver.pid
  const now = liveStatOf(pid)
  if (!compiler.isPaused || now?.startTicks !== startTicks || now.state !== 't')
    throw new StayError('under-way')
  if (isGcc ? now.parent !== driver.pid : children.length > 0) throw new StayError('under-way')
  // With -pipe, the assembler waits for its input.
  for (const child of children)
    if (!/^[St]$/.test(liveStatOf(child)?.state ?? '') || childrenOf(child).length > 0)
      throw new StayError('under-way')
  // clang does not delete the files that it has made for an assembler or a linker when it is told to stop.
  if (!isGcc && result.programCount > 1)
    throw new StayError('unsupported', 'clang starts another program')
  // No message may appear twice.
  const writers = isGcc ? children : [pid]
  if (result.messages.length > 0 && (result.hasEarlyMessages || writers.some(hasWritten)))
    throw new StayError('under-way')
  return children
}

/** clang may have been paused between creating a temporary file and noting that a signal must delete it. */
function draftsOf(pid: number): ReceivedOutput[] {
  return readdirSync(`/proc/${pid}/fd`)
    .map((fd) => linkOf(pid, `fd/${fd}`))
    .filter((path) => /-[\da-f]{8}(?:\.[^/]*)?\.tmp$/.test(path))
    .map((path) => ({ path, change: 'removed', mode: 0, pieces: [] }))
}

/** Returns false for a process that has no temporary files, since it has not got as far as handling SIGTERM. */
function tidiesUp(pid: number): boolean {
  const status = readShortFile(`/proc/${pid}/status`)
  const has = (mask: string): boolean =>
    (BigInt(`0x${fieldIn(status, mask) ?? 'f'.repeat(16)}`) & SIGTERM_BIT) !== 0n
  if (['SigIgn', 'SigBlk', 'SigPnd', 'ShdPnd'].some(has))
    throw new StayError('unsupported', 'it does not handle SIGTERM now')
  return has('SigCgt')
}

interface TakeoverDeps {
  readonly clock: Clock
  readonly build: MovableBuild
  readonly files: BuildFiles
  /** Called once the compile can no longer run on. */
  readonly onCommit: () => void
}

/**
 * Checks a successful result against the build's files, writes its outputs, and ends the compile. Returns the paths
 * that have changed, in which case the compile is as it was. That is also so if this throws.
 */
export async function applyResult(
  { clock, build, files, onCommit }: TakeoverDeps,
  compile: PausedCompile,
  result: MovedResult,
): Promise<string[]> {
  const { driver, compiler } = compile
  const spawner = build.spawner()
  let children: number[]
  let outputs: ReceivedOutput[]
  let hasTemporaries: boolean
  {
    using undo = new DisposableStack()
    if (driver.pid !== compiler.stat.pid) undo.defer(() => spawner.resume(driver.pid))
    if (!(await spawner.take(driver, { hasMessages: result.messages.length > 0 })))
      throw new StayError('unsupported', 'its process cannot be taken over')
    undo.defer(() => spawner.release(driver.pid))
    const stale = files.findStale(result.used)
    if (stale.length > 0) return stale
    checkPlaces(files.root, compile)
    outputs = [...(driver.pid === compiler.stat.pid ? draftsOf(driver.pid) : []), ...result.outputs]
    checkOutputs(files.root, outputs)
    children = checkProcesses(compile, result)
    hasTemporaries = tidiesUp(driver.pid)
    undo.move()
  }
  onCommit()
  try {
    // The assembler must not see the end of its input. No PID is reused while the driver is stopped.
    const isLast = (pid: number): number => Number(pid === compiler.stat.pid)
    for (const pid of children.toSorted((a, b) => isLast(a) - isLast(b)))
      process.kill(pid, 'SIGKILL')
    const limit = { limitMs: TIDY_MS_MAX, late: false }
    if (hasTemporaries && !(await withTimeoutFallback(clock, spawner.tidy(driver.pid), limit)))
      throw new Error('its driver did not answer SIGTERM as gcc and clang do')
    writeOutputs(files.root, outputs)
    // The build may kill a driver that waits to print its messages.
    if (!(await spawner.replace(driver.pid, files.root.user, result.messages)))
      if (isAlive(driver)) throw new Error('its driver does not exit')
  } catch (error) {
    build.fail(`finishing a compile that another worker has run: ${messageOf(error)}`)
  }
  return []
}
