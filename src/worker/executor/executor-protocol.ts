/**
 * The protocol between the daemon and its executor process: one JSON object per line, validated on arrival.
 *
 * The daemon sends builds to start, cancel and limit; the executor process reports log growth and how builds ended.
 * When the daemon's end of the pipe closes, the executor process kills all builds.
 */
import * as z from 'zod'
import { parseWith } from '../../wire/codec/cbor.ts'
import { CREDENTIAL_BYTES_MAX, CREDENTIALS_MAX, LAYERS_MAX } from '../../wire/jobs/derivation.ts'
import { NIX_STORE_DIRECTORIES, type NixStoreDirectory } from '../../nix/store-path.ts'
import type { Digest } from '../../wire/core/digest.ts'
import { Isolation } from '../../wire/jobs/environment.ts'
import { CredentialName } from '../../wire/core/names.ts'
import { Usage } from '../../wire/jobs/result.ts'
import { isPathSegment } from '../../wire/core/tree.ts'
import { CGROUP_CONTROLS, type CgroupControl } from '../cgroups/parent-cgroups.ts'
import type { MemoryUse } from '../cgroups/memory-meter.ts'
import { JobExtensions } from '../../wire/jobs/job-extensions.ts'
import { CompilerWait } from '../../wire/work/build-load.ts'
import type { ParallelWork } from '../throttle/load-meter.ts'

/** Maximum concurrent builds per executor. Further builds fail with an infrastructure error. */
const BUILDS_MAX = 1024
/** Maximum line length: enough for a `BuildSpec` with the largest action and its input paths. */
const LINE_CHARS_MAX = 64 * 1024 * 1024

/** Sandbox implementations, strongest first. `none` runs only unsandboxed processes. */
export const SANDBOX_METHODS = ['helper', 'bwrap', 'unshare', 'none'] as const
type SandboxMethod = (typeof SANDBOX_METHODS)[number]
export type ForbiddenSandboxMethods = readonly Exclude<SandboxMethod, 'none'>[]

/** Suffix of the reason given for a sandbox method that the configuration forbids. */
export const FORBIDDEN_METHOD_REASON = 'not allowed here'

export interface SandboxChoice {
  readonly method: SandboxMethod
  /** Whether builds run under the seccomp filter (sandbox/mesh-filter.c). */
  readonly isFiltered?: boolean | undefined
  /** Why each stronger sandbox method is unavailable, one line each with its exact error. */
  readonly reasons: readonly string[]
  /** The program that creates the sandbox; empty for `none`. */
  readonly program: string
  /** Why builds cannot use an image as their root; undefined if they can. */
  readonly imageProblem?: string | undefined
  /** Set if the build's user must own the layers of an image, because the kernel or file system cannot map IDs. */
  readonly needsOwnedLayers?: boolean | undefined
}

export interface BuildInput {
  /** Canonical path in the sandbox, under `/build` or the build's Nix or Guix store directory. */
  readonly path: string
  readonly source:
    | { readonly kind: 'file' | 'dir'; readonly hostPath: string }
    | { readonly kind: 'symlink'; readonly target: string }
}

export interface BuildLimits {
  readonly timeoutMs: number
  readonly maxSilentMs: number
  /** Maximum size of the log file, including record headers. */
  readonly maxLogBytes: number
  /** Maximum total size of the output directory. Absent: no limit. */
  readonly maxOutputBytes?: number | undefined
  /** The build is killed if it prints a line that contains one of these strings. */
  readonly fatal?: readonly string[] | undefined
}

/** The available cgroup controls, and the cgroup version that provides each. */
export interface CgroupSupport {
  readonly of: Readonly<Partial<Record<CgroupControl, 1 | 2>>>
  /** One line for each unavailable control, with the reason. */
  readonly reasons: readonly string[]
  /** Whether hermetic builds get a seccomp filter, a separate user, and memory and process limits. */
  readonly isSecure: boolean
}

export interface Emulator {
  readonly program: string
  readonly binary: string
  readonly flags: string
}

/** A copy-on-write root file system: the build may write anywhere without changing the image. */
export interface ImageRoot {
  /** Host directories, topmost first. An empty list gives an empty read-only root. */
  readonly layers: readonly string[]
  /** Whether the kernel presents itself to the build as 32-bit. */
  readonly is32Bit?: boolean | undefined
  /** A static emulator to register with binfmt_misc. `binary` (`offset:magic:mask`) and `flags` use its syntax. */
  readonly emulator?: Emulator | undefined
}

export interface GuestSpec {
  readonly system: string
  readonly isRoot: boolean
  readonly kernel:
    | { readonly kind: 'tree'; readonly digest: Digest; readonly path: string }
    /** Boots the worker's host kernel, which must match `digest` if that is set. */
    | { readonly kind: 'own'; readonly digest: Digest | undefined }
  /** The memory that the scheduler has reserved for the build. */
  readonly reservedBytes?: number | undefined
  /** Whether a failed build leaves its directories behind, as builds outside a VM always do. */
  readonly keepsFailed?: boolean | undefined
}

export interface NixStoreSpec {
  readonly directory: NixStoreDirectory
  /** Whether the builder may create user namespaces, and mount in them. */
  readonly allowsNamespaces?: boolean | undefined
  /** Initial files of the builder's working directory: content by name. */
  readonly files: Readonly<Record<string, string>>
}

export interface BuildSpec {
  readonly attempt: string
  readonly isolation: Isolation
  /**
   * The attempt directory. It must exist on the store's file system and be owned by the caller. The executor creates
   * the log in it, and work, out, home and tmp; any that already exist must be empty and owned by the build's user.
   */
  readonly directory: string
  /** `argv[0]` is absolute, relative to `cwd` with a slash, or a bare name looked up in the PATH of `env` inside the sandbox. */
  readonly argv: readonly string[]
  readonly env: Readonly<Record<string, string>>
  /** `/build/work` or a subdirectory. If `store` is set, the Nix or Guix builder's own directory. */
  readonly cwd: string
  /** Set for builds of Nix and Guix. They see nothing of this machine, and make their outputs in `directory`, beside their inputs. */
  readonly store?: NixStoreSpec | undefined
  readonly inputs: readonly BuildInput[]
  /** Set if and only if `isolation` is `image`. */
  readonly image?: ImageRoot | undefined
  /** Runs the build in a VM, whose root the other fields describe. Supported only by vm/vm-executor.ts. */
  readonly guest?: GuestSpec | undefined
  /** Whether the command launches QEMU. If so, it has no jobserver and is stopped gracefully through STOP_FILE. */
  readonly isLauncher?: boolean | undefined
  /** Host directory with the initial content of /build/out, mounted copy-on-write. Requires image support. */
  readonly overlay?: string | undefined
  /** With image layers, sends all writes outside /build/out to a tmpfs, which counts as the build's memory. */
  readonly isInMemory?: boolean | undefined
  /** Absolute paths of the host devices that the build may use. */
  readonly devices?: readonly string[] | undefined
  readonly network: boolean
  readonly extensions?: JobExtensions | undefined
  readonly limits: BuildLimits
  /** Number of CPUs the build should use, if any. Written to `control/jobs`, which the build sees as CPU_COUNT_FILE. */
  readonly jobs?: number | undefined
  /** The job count in the builder's variables, if that is the largest that it could get and not `jobs`. */
  readonly fixedJobs?: number | undefined
  /** Whether the build may run make. If false, make's version is not probed, and its compilers are not throttled. */
  readonly mayRunMake?: boolean | undefined
  /** Upper bound on the build's CPUs when it borrows idle ones from other builds. Absent: no borrowing. */
  readonly jobsMost?: number | undefined
  /** Memory limit for all of the build's processes together. Absent: no limit. */
  readonly memoryLimitBytes?: number | undefined
  /** Disk space limit of the build's directories. Absent: no limit. */
  readonly diskLimitBytes?: number | undefined
  /** Limit of processes and threads, if cgroups are available. Absent: the machine's default. */
  readonly processesMax?: number | undefined
  /** Makes `jobs` a CPU quota that applies even if other CPUs are idle. By default it is only a weight. */
  readonly isHard?: boolean | undefined
  /** Base64-encoded secrets, provided as files in CREDENTIALS_DIRECTORY and masked in the log. */
  readonly credentials?: readonly { readonly name: string; readonly value: string }[] | undefined
}

/** File from which a build reads its CPU count: a decimal number and a line feed, replaced atomically. */
export const CPU_COUNT_FILE = '/build/control/jobs'
/** Directory of a build's credential files. As in systemd, the variable of the same name points to it. */
export const CREDENTIALS_DIRECTORY = '/build/credentials'

/** File that asks QEMU's launcher to stop, relative to the attempt directory. */
export const STOP_FILE = 'home/.mesh-stop'

/**
 * Limits that a build can exceed. The machine sets `processes`, the machine or `needs` sets `disk`, and the `run`
 * settings set the rest.
 */
const LIMIT_NAMES = ['timeout', 'silent', 'log', 'output', 'disk', 'processes', 'fatal'] as const
type LimitName = (typeof LIMIT_NAMES)[number]

export type BuildEnd =
  | { readonly kind: 'exited'; readonly code: number }
  | { readonly kind: 'signalled'; readonly signal: string }
  /** The build exceeded a limit. `value` is that limit, if the daemon did not choose it. */
  | {
      readonly kind: 'limit'
      readonly limit: LimitName
      readonly value?: number | undefined
      /** For the `fatal` limit, the output line for which the build was killed. */
      readonly line?: string | undefined
    }
  | { readonly kind: 'cancelled' }
  | { readonly kind: 'builder-not-found'; readonly message: string; readonly isAbsent: boolean }
  /** The VM crashed, hung or did not boot. This is blamed on the build or its kernel. */
  | { readonly kind: 'crashed'; readonly message: string }
  /** Not the build's fault: setup failed, the executor process died, or the disk is full. */
  | { readonly kind: 'infrastructure'; readonly message: string }

export interface BuildOutcome {
  readonly end: BuildEnd
  readonly usage: Usage
  readonly logBytes: number
  /** Total memory use of the build's processes. Absent if the build did not start. */
  readonly memory?: MemoryUse | undefined
  /** Size of the build's directories when it ended. */
  readonly diskBytes?: number | undefined
  /** The size of the outputs alone. */
  readonly outputBytes?: number | undefined
  /** Absent if the build was never scanned for compilers. */
  readonly parallel?: ParallelWork | undefined
}

const text = z.string().refine((value) => !value.includes('\0'), 'NUL is not allowed')
const HostPath = text.regex(/^\//)
const InnerPath = text.refine(
  (path) => /^(?:\/[^/]+)+$/.test(path) && !/\/\.{1,2}(?:\/|$)/.test(path),
  'not a canonical absolute path',
)
const FileName = text.refine(isPathSegment, 'not a file name')
const Limits = z.object({
  timeoutMs: z.int().min(1),
  maxSilentMs: z.int().min(1),
  maxLogBytes: z.int().min(0),
  maxOutputBytes: z.int().min(0).optional(),
  fatal: z.array(z.string().min(1)).readonly().optional(),
})
const Spec: z.ZodType<BuildSpec> = z
  .object({
    attempt: text.min(1).max(64),
    isolation: Isolation,
    directory: HostPath,
    argv: z.array(text).min(1),
    env: z.record(text.regex(/^[^=]+$/), text),
    cwd: InnerPath,
    store: z
      .object({
        directory: z.enum(NIX_STORE_DIRECTORIES),
        allowsNamespaces: z.boolean().optional(),
        files: z.record(FileName, z.string()),
      })
      .optional(),
    inputs: z.array(
      z.object({
        path: InnerPath,
        source: z.discriminatedUnion('kind', [
          z.object({ kind: z.enum(['file', 'dir']), hostPath: HostPath }),
          z.object({ kind: z.literal('symlink'), target: text.min(1) }),
        ]),
      }),
    ),
    image: z
      .object({
        layers: z.array(HostPath).max(LAYERS_MAX),
        is32Bit: z.boolean().optional(),
        emulator: z
          .object({ program: HostPath, binary: text.min(1).max(512), flags: text.max(16) })
          .optional(),
      })
      .optional(),
    overlay: HostPath.optional(),
    isLauncher: z.boolean().optional(),
    isInMemory: z.boolean().optional(),
    mayRunMake: z.boolean().optional(),
    devices: z.array(HostPath).max(16).optional(),
    network: z.boolean(),
    extensions: JobExtensions.optional(),
    limits: Limits,
    jobs: z.int().min(1).optional(),
    fixedJobs: z.int().min(1).optional(),
    jobsMost: z.int().min(1).optional(),
    memoryLimitBytes: z.int().min(1).optional(),
    diskLimitBytes: z.int().min(0).optional(),
    processesMax: z.int().min(1).optional(),
    isHard: z.boolean().optional(),
    credentials: z
      .array(
        z.object({
          name: CredentialName,
          value: z.base64().max(4 * Math.ceil(CREDENTIAL_BYTES_MAX / 3)),
        }),
      )
      .min(1)
      .max(CREDENTIALS_MAX)
      .refine((all) => new Set(all.map(({ name }) => name)).size === all.length, 'one comes twice')
      .optional(),
  })
  .refine(({ inputs }) => !overlap(inputs), 'an input lies in another one')
  .refine(
    ({ cwd, store }) => store !== undefined || `${cwd}/`.startsWith('/build/work/'),
    'cwd is not in /build/work',
  )
  .refine(
    ({ inputs, store }) =>
      inputs.every(({ path }) => path.startsWith(`${store?.directory ?? '/build'}/`)),
    'an input is neither below /build nor in the store that the build has',
  )
  .refine(
    ({ isolation, image }) => (isolation === 'image') === (image !== undefined),
    'an image and the isolation "image" belong together',
  )

/** The `Spec` schema, compiled on first use. Uncompiled, it takes 0.15 ms per build. */
let compiledSpec: typeof Spec | undefined

/** Validates a spec before it is sent, so that a bad one cannot take down other builds. Returns the error. */
function findProblem(spec: BuildSpec): string | undefined {
  compiledSpec ??= z.compile(Spec, { strict: true })
  const issue = compiledSpec.safeParse(spec).error?.issues[0]
  if (issue === undefined) return undefined
  return [issue.path.map(String).join('.'), issue.message].filter(Boolean).join(': ')
}

/** Returns why the executor cannot start the build, if there is a reason. `running` is keyed by attempt ID. */
export function whyCannotStartBuild(
  spec: BuildSpec,
  { isClosing, running }: { isClosing: boolean; running: ReadonlyMap<string, unknown> },
): string | undefined {
  if (isClosing) return 'the executor is stopping'
  if (running.has(spec.attempt)) return `attempt ${spec.attempt} runs already`
  if (running.size >= BUILDS_MAX) return `${BUILDS_MAX} builds run already`
  return findProblem(spec)
}

/** Returns why this machine cannot provide the isolation that the build requires, or undefined if it can. */
export function whyCannotIsolate(
  { isolation, guest }: BuildSpec,
  { method, reasons }: SandboxChoice,
): string | undefined {
  if (guest !== undefined) return 'this executor runs no virtual machines'
  if (isolation !== 'host' && method === 'none')
    return `no sandbox on this machine: ${reasons.join('; ')}`
  if (isolation === 'image' && method !== 'helper')
    return `no images with the sandbox ${method}: ${reasons.join('; ')}`
  return undefined
}

/** Returns true if input paths repeat or nest. A nested mount could follow a symlink in the outer input. */
function overlap(inputs: readonly BuildInput[]): boolean {
  const paths = new Set(inputs.map((input) => input.path))
  if (paths.size < inputs.length) return true
  for (const path of paths)
    for (let end = path.lastIndexOf('/'); end > 0; end = path.lastIndexOf('/', end - 1))
      if (paths.has(path.slice(0, end))) return true
  return false
}

const End: z.ZodType<BuildEnd> = z.discriminatedUnion('kind', [
  z.object({ kind: z.literal('exited'), code: z.int() }),
  z.object({ kind: z.literal('signalled'), signal: z.string() }),
  z.object({
    kind: z.literal('limit'),
    limit: z.enum(LIMIT_NAMES),
    value: z.int().optional(),
    line: z.string().optional(),
  }),
  z.object({ kind: z.literal('cancelled') }),
  z.object({ kind: z.literal('builder-not-found'), message: z.string(), isAbsent: z.boolean() }),
  z.object({ kind: z.literal('infrastructure'), message: z.string() }),
])

/** A message from the daemon to the executor process. */
const ExecutorCommand = z.discriminatedUnion('type', [
  z.object({ type: z.literal('start'), spec: Spec }),
  z.object({ type: z.literal('cancel'), attempt: z.string() }),
  z.object({ type: z.literal('limits'), attempt: z.string(), limits: Limits }),
  z.object({
    type: z.literal('jobs'),
    attempt: z.string(),
    jobs: z.int().min(1),
    isHard: z.boolean().optional(),
  }),
  z.object({ type: z.literal('freeze'), attempt: z.string(), isFrozen: z.boolean() }),
  z.object({ type: z.literal('capacity'), cpus: z.int(), memoryBytes: z.number() }),
])
export type ExecutorCommand = z.infer<typeof ExecutorCommand>

const Choice: z.ZodType<SandboxChoice> = z.object({
  method: z.enum(SANDBOX_METHODS),
  isFiltered: z.boolean().optional(),
  reasons: z.array(z.string()),
  program: z.string(),
  imageProblem: z.string().optional(),
  needsOwnedLayers: z.boolean().optional(),
})
/** A message from the executor process to the daemon. `ready` is sent first, and only once. */
const ExecutorReport = z.discriminatedUnion('type', [
  z.object({
    type: z.literal('ready'),
    sandbox: Choice,
    controls: z.object({
      of: z.partialRecord(z.enum(CGROUP_CONTROLS), z.union([z.literal(1), z.literal(2)])),
      reasons: z.array(z.string()).readonly(),
      isSecure: z.boolean(),
    }),
  }),
  z.object({ type: z.literal('log'), attempt: z.string(), sizeBytes: z.int() }),
  z.object({
    type: z.literal('load'),
    attempt: z.string(),
    canPause: z.boolean(),
    load: z.object({
      cpus: z.number(),
      cpuMs: z.int(),
      wantedCpus: z.number(),
      otherCpus: z.number(),
      memoryBytes: z.int(),
      neededBytes: z.int(),
      running: z.int(),
      paused: z.int(),
      waitsFor: CompilerWait.optional(),
    }),
  }),
  z.object({
    type: z.literal('end'),
    attempt: z.string(),
    outcome: z.object({
      end: End,
      usage: Usage,
      logBytes: z.int(),
      memory: z
        .object({ peakBytes: z.int(), from: z.enum(['cgroup', 'sampled']), isOut: z.boolean() })
        .optional(),
      diskBytes: z.int().optional(),
      outputBytes: z.int().optional(),
      parallel: z
        .object({
          cpuMs: z.int(),
          width: z.int(),
          neededBytes: z.int().optional(),
          cpuWaitMs: z.int(),
          memoryWaitMs: z.int(),
        })
        .optional(),
    }),
  }),
])
export type ExecutorReport = z.infer<typeof ExecutorReport>

/** Options of the executor process, passed as JSON in its only argument. */
export const ExecutorOptions = z.object({
  directory: HostPath,
  forbid: z.array(z.enum(['helper', 'bwrap', 'unshare'])),
})
export type ExecutorOptions = z.infer<typeof ExecutorOptions>

export const encodeLine = (message: ExecutorCommand | ExecutorReport): string =>
  `${JSON.stringify(message)}\n`
/** Throws MESH0210 or a SyntaxError. */
export const decodeExecutorCommand = (line: string): ExecutorCommand =>
  parseWith(ExecutorCommand, JSON.parse(line), 'order')
/** Throws MESH0210 or a SyntaxError. */
export const decodeReport = (line: string): ExecutorReport =>
  parseWith(ExecutorReport, JSON.parse(line), 'report')

/** Splits a text stream into lines. Throws RangeError if a line exceeds LINE_CHARS_MAX. */
export class LineDecoder {
  #pieces: string[] = []
  #length = 0

  push(piece: string): string[] {
    const lines: string[] = []
    let from = 0
    for (let at = piece.indexOf('\n'); at !== -1; at = piece.indexOf('\n', from)) {
      this.#pieces.push(piece.slice(from, at))
      lines.push(this.#pieces.join(''))
      this.#pieces = []
      this.#length = 0
      from = at + 1
    }
    if (from < piece.length) {
      this.#pieces.push(piece.slice(from))
      this.#length += piece.length - from
      if (this.#length > LINE_CHARS_MAX)
        throw new RangeError(`a line has more than ${LINE_CHARS_MAX} characters`)
    }
    return lines
  }
}
