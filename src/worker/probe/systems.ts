/**
 * Detects which systems this machine can execute, by running a generated test program for each. Nothing is inferred
 * from what is installed or registered.
 *
 * Foreign programs run in an otherwise empty root, because an emulator that needs host files is useless in an image.
 */
import { mkdirSync, mkdtempSync, writeFileSync } from 'node:fs'
import { machine as kernelMachine, tmpdir } from 'node:os'
import { join } from 'node:path'
import { removeTree } from '../../files/threads/remove-job.ts'
import {
  EMULATOR_FLAGS,
  findEmulator,
  readBinfmtEntries,
  binfmtEntryFor,
  binfmtRegistrationLine,
  type BinfmtEntry,
} from './emulators.ts'
import {
  PROBE_ELF_TARGETS,
  generateProbeElf,
  PROBE_SUCCESS_EXIT_CODE,
  type ProbeElfTarget,
} from './trial-program.ts'
import { tryProgram, type ProgramTrialResult } from './try-program.ts'

/** A system (such as `aarch64-linux`) whose test program ran on this machine. */
export interface RunnableSystem {
  readonly system: string
  /** `native`: the machine's own; `compat`: 32-bit programs under a 64-bit kernel; `emulated`: by qemu-user. */
  readonly how: 'native' | 'compat' | 'emulated'
  /**
   * The binfmt_misc line, and its emulator, that a sandbox must register before it enters an `emulated` image. Absent
   * if the emulator is registered globally.
   */
  readonly registration?: string
  readonly interpreter?: string
  /** Description of the probe that showed that the system's programs run. */
  readonly why: string
}

export interface UnrunnableSystem {
  readonly system: string
  readonly why: string
}

export interface SystemsProbeResult {
  readonly runnable: readonly RunnableSystem[]
  readonly others: readonly UnrunnableSystem[]
}

export interface ProbeSystemsOptions {
  /** Parent of the temporary directory for the test programs. */
  readonly directory?: string
  /** Root directory from which binfmt_misc registrations are read. `searchPath` is searched for emulators. */
  readonly root?: string
  readonly searchPath?: string
  /** Probes only these systems and the machine's own. Each emulator costs about ten processes. */
  readonly systems?: readonly string[] | undefined
}

/** The 32-bit system whose programs each 64-bit kernel may run. */
const COMPAT: Readonly<Record<string, string>> = {
  'x86_64-linux': 'i686-linux',
  'aarch64-linux': 'armv7l-linux',
}
/** Maps the kernel's machine names to mesh's architecture names, where they differ. */
const KERNEL_NAMES: Readonly<Record<string, string>> = {
  i386: 'i686',
  i486: 'i686',
  i586: 'i686',
  armv8l: 'armv7l',
  armv6l: 'armv7l',
  ppc64le: 'powerpc64le',
}

/** Returns the system that the kernel reports. Under a personality (setarch) this may be the 32-bit one. */
export function systemOfKernel(machine = kernelMachine()): string {
  return `${(KERNEL_NAMES[machine] ?? machine).replaceAll(/[^a-z0-9_]/g, '_')}-linux`
}

/** Returns the systems that can run here. Takes a few hundred milliseconds if many emulators are installed. */
export async function probeSystems(
  options: ProbeSystemsOptions = {},
): Promise<readonly RunnableSystem[]> {
  return (await probeAllSystems(options)).runnable
}

/** Probes every system that has a test program. Native systems are listed first. */
export async function probeAllSystems(
  options: ProbeSystemsOptions = {},
): Promise<SystemsProbeResult> {
  const registered = readBinfmtEntries(options.root)
  const directory = mkdtempSync(join(options.directory ?? tmpdir(), 'mesh-systems-'))
  try {
    mkdirSync(join(directory, 'binfmt'))
    const trials = new Trials(directory, registered, options.searchPath)
    const { systems } = options
    const kinds = [...PROBE_ELF_TARGETS].filter(([system]) => {
      // Also probe the kernel's system, and the 64-bit variant of a 32-bit one, which is native only if that does not run.
      const names = [system, COMPAT[system] ?? system]
      return (
        systems === undefined ||
        system === systemOfKernel() ||
        names.some((name) => systems.includes(name))
      )
    })
    const wanted = kinds.map(([system, kind]) => trials.prepare(system, kind))
    const answers: (RunnableSystem | UnrunnableSystem)[] = await trials.attemptAtOnce(wanted)
    const left = (): Trial[] =>
      wanted.filter(({ system }) => !answers.some((answer) => answer.system === system))
    // Retry failed systems individually, to learn the reason or to work without user namespaces. The CPU's own systems
    // run sequentially, 64-bit first.
    for (const trial of left()) if (trials.isOwn(trial)) answers.push(await trials.attempt(trial))
    answers.push(...(await Promise.all(left().map((trial) => trials.attempt(trial)))))
    const order = ['native', 'compat', 'emulated']
    return {
      runnable: answers
        .filter(isRunnable)
        .toSorted((a, b) => order.indexOf(a.how) - order.indexOf(b.how)),
      others: answers.filter((answer) => !isRunnable(answer)),
    }
  } finally {
    await removeTree(directory)
  }
}

const isRunnable = (answer: RunnableSystem | UnrunnableSystem): answer is RunnableSystem =>
  'how' in answer

interface Trial {
  readonly system: string
  /** A root directory that contains only the system's test program. */
  readonly root: string
  /** The binfmt_misc registration that matches the test program. */
  readonly entry: BinfmtEntry | undefined
}

class Trials {
  readonly #directory: string
  /** Undefined if binfmt_misc is not mounted. */
  readonly #registered: readonly BinfmtEntry[] | undefined
  readonly #searchPath: string | undefined
  readonly #binfmt: string
  /** The systems that the CPU may be able to run without emulation. */
  readonly #own: ReadonlySet<string>
  readonly #native = new Set<string>()
  /** Systems whose test program did not run in an empty root with the kernel's existing registrations. */
  readonly #unregistered = new Set<string>()

  constructor(
    directory: string,
    registered: readonly BinfmtEntry[] | undefined,
    searchPath: string | undefined,
  ) {
    this.#directory = directory
    this.#registered = registered
    this.#searchPath = searchPath
    this.#binfmt = join(directory, 'binfmt')
    const kernel = systemOfKernel()
    const wide = Object.entries(COMPAT).find(([, narrow]) => narrow === kernel)?.[0]
    this.#own = new Set([kernel, COMPAT[kernel] ?? kernel, wide ?? kernel])
  }

  prepare(system: string, kind: ProbeElfTarget): Trial {
    const program = generateProbeElf(kind)
    const root = join(this.#directory, system)
    mkdirSync(root)
    writeFileSync(join(root, 'trial'), program, { mode: 0o755 })
    return { system, root, entry: binfmtEntryFor(this.#registered ?? [], program) }
  }

  /** Returns true if the CPU would run the program directly. A binfmt_misc registration always takes precedence. */
  isOwn({ system, entry }: Trial): boolean {
    return this.#own.has(system) && entry === undefined
  }

  /** Tries all systems, with and without emulators, from one child process. Returns the systems that ran. */
  async attemptAtOnce(all: readonly Trial[]): Promise<RunnableSystem[]> {
    const [flags] = EMULATOR_FLAGS
    const trials = all
      .map((trial) => {
        const isOwn = this.isOwn(trial)
        const path = isOwn ? undefined : findEmulator(trial.system, this.#searchPath)
        const line = path === undefined ? '' : binfmtRegistrationLine(trial.system, { path, flags })
        return { ...trial, isOwn, path, line }
      })
      .filter(({ isOwn, path }) => isOwn || path !== undefined || this.#registered === undefined)
    if (trials.length === 0) return []
    // The PID namespace ensures that a hung emulator is killed.
    const unshare = ['--user', '--map-root-user', '--mount', '--pid', '--kill-child']
    const { stdout } = await tryProgram('unshare', [
      ...[...unshare, '--', '/bin/sh', '-c', WITH_EMULATORS, 'sh'],
      ...[this.#binfmt, ...trials.flatMap(({ root, line }) => [root, line])],
    ])
    const codes = stdout.split('\n').slice(0, -1).map(Number)
    return trials.flatMap(({ system, isOwn, path, line, entry }, at) => {
      if (codes[at] === PROBE_SUCCESS_EXIT_CODE)
        return [isOwn ? this.#ran(system) : registeredForAll(system, entry)]
      if (at < codes.length) this.#unregistered.add(system)
      const isRun = path !== undefined && codes[trials.length + at] === PROBE_SUCCESS_EXIT_CODE
      return isRun ? [registeredHere(system, path, line)] : []
    })
  }

  async attempt(trial: Trial): Promise<RunnableSystem | UnrunnableSystem> {
    const { system, root, entry } = trial
    if (this.isOwn(trial)) {
      const tried = await tryProgram(join(root, 'trial'), [])
      if (isRight(tried)) return this.#ran(system)
      const emulated = await this.#emulated(system, root)
      if ('how' in emulated) return emulated
      // If the kernel rejects a program, a shell runs it as a script, which exits with some other code.
      const isRefused = tried.code !== undefined && tried.code !== PROBE_SUCCESS_EXIT_CODE + 1
      return {
        system,
        why: isRefused ? 'the kernel does not run programs of it' : problemOf(tried),
      }
    }
    const isKernelAsked = this.#registered !== undefined || this.#unregistered.has(system)
    // No registration of the kernel matches the program.
    if (isKernelAsked && entry === undefined) return this.#emulated(system, root)
    const tried = await this.#inOwnRoot(root)
    if (isRight(tried)) return registeredForAll(system, entry)
    const emulated = await this.#emulated(system, root)
    if ('how' in emulated || entry === undefined) return emulated
    const name = `registered as ${entry.name} for ${entry.interpreter} (flags ${entry.flags || 'none'})`
    return { system, why: `${name}: ${problemOf(tried)}; ${emulated.why}` }
  }

  /** Classifies a system that ran directly. A 32-bit system is native only if its 64-bit sibling did not run. */
  #ran(system: string): RunnableSystem {
    const wide = Object.entries(COMPAT).find(([, narrow]) => narrow === system)?.[0]
    if (wide !== undefined && this.#native.has(wide))
      return { system, how: 'compat', why: 'a 32-bit program of it ran under the 64-bit kernel' }
    this.#native.add(system)
    return { system, how: 'native', why: 'a program of it ran' }
  }

  /** Runs the test program in a root without any host files, like an image. */
  async #inOwnRoot(root: string): Promise<ProgramTrialResult> {
    return tryInChroot(root, ['/trial'], { binfmt: this.#binfmt })
  }

  async #emulated(system: string, root: string): Promise<RunnableSystem | UnrunnableSystem> {
    const path = findEmulator(system, this.#searchPath)
    if (path === undefined)
      return { system, why: 'neither registered with the kernel nor is qemu-user-static installed' }
    let why = ''
    for (const flags of EMULATOR_FLAGS) {
      const registration = binfmtRegistrationLine(system, { path, flags })
      const tried = await tryInChroot(root, ['/trial'], { binfmt: this.#binfmt, registration })
      if (isRight(tried)) return registeredHere(system, path, registration)
      why ||= `${path} is installed, but: ${problemOf(tried)}`
    }
    return { system, why }
  }
}

function registeredForAll(system: string, entry: BinfmtEntry | undefined): RunnableSystem {
  const by = entry === undefined ? '' : `, by ${entry.interpreter} (${entry.name})`
  const why = `a program of it ran in a root of its own, as the kernel has it registered for all${by}`
  return { system, how: 'emulated', why }
}

function registeredHere(system: string, interpreter: string, registration: string): RunnableSystem {
  const why = `a program of it ran by ${interpreter}, registered in a user namespace of its own`
  return { system, how: 'emulated', registration, interpreter, why }
}

/**
 * Script that runs the test program in each chroot and prints the exit codes, before and after registering emulators.
 * $1 is the binfmt_misc mount point; pairs of a directory and its binfmt_misc line (empty if none) follow.
 */
const WITH_EMULATORS = `binfmt=$1
shift
trial() { chroot "$1" /trial 2>/dev/null; echo "$?"; }
register() { [ -z "$2" ] || printf %s "$2" > "$binfmt/register"; }
each() {
  step=$1
  shift
  while [ "$#" -gt 0 ]; do
    "$step" "$1" "$2"
    shift 2
  done
}
each trial "$@"
case $* in *:mesh-*) ;; *) exit ;; esac
mount -t binfmt_misc binfmt_misc "$binfmt" && each register "$@" && each trial "$@"`

/** Script that mounts binfmt_misc at $1, registers $2, and runs the remaining arguments in the root $3. */
const WITH_EMULATOR = `mount -t binfmt_misc binfmt_misc "$1" && printf %s "$2" > "$1/register" || exit 125
shift 2
exec chroot "$@"`

/** Runs `argv` chrooted to `root`, with a private emulator `registration` if given. The root is not write-protected. */
export async function tryInChroot(
  root: string,
  argv: readonly string[],
  { binfmt, registration }: { readonly binfmt: string; readonly registration?: string },
): Promise<ProgramTrialResult> {
  const unshare = ['--user', '--map-root-user']
  if (registration !== undefined)
    return tryProgram('unshare', [
      ...[...unshare, '--mount', '--', '/bin/sh', '-c', WITH_EMULATOR, 'sh'],
      ...[binfmt, registration, root, ...argv],
    ])
  const tried = await tryProgram('unshare', [...unshare, '--', 'chroot', root, ...argv])
  // Root can chroot even if user namespaces are forbidden.
  return isRefused(tried) && process.geteuid?.() === 0
    ? await tryProgram('chroot', [root, ...argv])
    : tried
}

/** Whether `unshare` itself did not work. */
const isRefused = ({ code, why }: ProgramTrialResult): boolean =>
  code !== 0 && why.startsWith('unshare:')

const isRight = ({ code }: ProgramTrialResult): boolean => code === PROBE_SUCCESS_EXIT_CODE

function problemOf({ code, why }: ProgramTrialResult): string {
  return code === PROBE_SUCCESS_EXIT_CODE + 1 ? 'it hands programs a wrong list of arguments' : why
}
