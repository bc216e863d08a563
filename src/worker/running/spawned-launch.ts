/** Launches a build through the spawner, which also writes its log. */
import type { Clock } from '../../base/clock.ts'
import type { BuildSpec } from '../executor/executor-protocol.ts'
import { unsandboxedBuildOf, resolveBuilderPath } from './plain-command.ts'
import { signalName } from '../sandbox/sandbox-command.ts'
import {
  commonMountsOf,
  perBuildMountsOf,
  sandboxMountsOf,
  type HostLayout,
  type SandboxMount,
} from '../sandbox/sandbox-layout.ts'
import {
  encodeArgvAndEnv,
  encodeSandboxSpec,
  encodeSandboxMounts,
} from '../sandbox/helper-command.ts'
import type { SpawnedBuild, SpawnedProcessExit, Spawner } from '../spawner/spawner.ts'
import type { OutputListener } from './build-output.ts'
import type { BuildLauncher, BuildProcess, StartOptions } from './build-process.ts'
import { interpretSandboxReport } from './sandboxed-process.ts'

/** How long to keep reading after the build ends. A process that escaped from it may hold the pipes open. */
const DRAIN_MS = 1000
/** Output arguments that make the spawner create both pipes and log their content itself. */
const OWN_LOG = ['-', '-']

export class SpawnerBuildLauncher implements BuildLauncher {
  readonly #deps: { readonly clock: Clock; readonly layout: HostLayout }
  readonly #spec: BuildSpec
  readonly #build: SpawnedBuild
  readonly stderrTail = ''

  constructor(
    deps: { readonly clock: Clock; readonly layout: HostLayout; readonly spawner: Spawner },
    spec: BuildSpec,
    {
      log,
      listener,
    }: {
      readonly log: { readonly path: string; readonly sizeBytesMax: number }
      readonly listener: OutputListener
    },
  ) {
    this.#deps = deps
    this.#spec = spec
    this.#build = deps.spawner.open(spec.attempt, {
      ...log,
      onGrowth(sizeBytes, isOutput) {
        if (isOutput) listener.onOutput()
        listener.onGrowth(sizeBytes)
      },
      onFull: () => listener.onEnd({ kind: 'limit', limit: 'log' }),
      onBroken: (code) =>
        listener.onEnd({ kind: 'infrastructure', message: `writing the log: ${code}` }),
    })
  }

  get sizeBytes(): number {
    return this.#build.sizeBytes
  }
  limit(sizeBytesMax: number): void {
    this.#build.limitLog(sizeBytesMax)
  }
  note(line: string): void {
    this.#build.note(line)
  }

  async start(options: StartOptions): Promise<BuildProcess> {
    const { layout } = this.#deps
    return await startViaSpawner(this.#build, this.#spec, { ...options, layout, outputs: OWN_LOG })
  }

  async drain(): Promise<void> {
    if (this.#build.isClosed) return
    const timer = this.#deps.clock.setTimer(DRAIN_MS, () => this.#build.close())
    if (!this.#build.isStarted) this.#build.close()
    await this.#build.closed
    timer.cancel()
  }

  /** Idempotent: the spawner forgets a build that is over. */
  async [Symbol.asyncDispose](): Promise<void> {
    this.#build.close()
    await this.#build.closed
  }
}

/** Starts the build's process through the spawner. Throws a system error if an unsandboxed builder cannot start. */
export async function startViaSpawner(
  build: SpawnedBuild,
  spec: BuildSpec,
  options: StartOptions & {
    readonly layout: HostLayout
    readonly outputs: readonly string[]
  },
): Promise<BuildProcess> {
  const { control, cgroup, layout, outputs } = options
  const isPlain = spec.isolation === 'host'
  const groups = (cgroup?.paths ?? []).flatMap((path) => ['group', path])
  const words = isPlain ? plainWords(spec, control) : sealedWords(spec, layout, control)
  const isInit = !isPlain && !needsMonitor(spec, layout)
  const pid = await build.start([...outputs, ...groups, ...words], { isInit })
  const over = build.over.then((end) => {
    for (const [, path = ''] of end.report.matchAll(/^outside (.*)$/gm)) cgroup?.missed(path)
    return end
  })
  let last: SpawnedProcessExit | undefined
  return {
    pid,
    isGrouped: true,
    isInit,
    ended: over.then((end) => {
      last = end
      const { code, signal } = end
      return { code, signal: signal === undefined ? null : signalName(signal) }
    }),
    release() {
      // The process is not waiting for a go-ahead, since it joined its cgroups itself.
    },
    judge({ code, signal }) {
      const { report = '', problem } = last ?? {}
      if (problem !== undefined)
        return {
          end: { kind: 'infrastructure', message: problem },
          usage: { cpuMs: 0, maxRssBytes: 0 },
        }
      const judged = interpretSandboxReport(report, { code, signal, stderr: '' })
      if (!isPlain || /^(?:failed|builder) /m.test(report)) return judged
      const end =
        code === null
          ? ({ kind: 'signalled', signal: signal ?? 'SIGKILL' } as const)
          : ({ kind: 'exited', code } as const)
      return { end, usage: judged.usage }
    },
  }
}

/** Returns true if a user namespace must be created first: when not root, or to map the owner of image layers. */
const needsMonitor = ({ image }: BuildSpec, { uid }: HostLayout): boolean =>
  uid === process.geteuid?.() || (image?.layers.length ?? 0) > 0

function sealedWords(
  spec: BuildSpec,
  layout: HostLayout,
  control: StartOptions['control'],
): string[] {
  const env = { ...control?.env, ...spec.env }
  const wordsWith = (places: readonly SandboxMount[]): string[] =>
    encodeSandboxSpec(layout, { ...spec, env }, { places, inherited: control?.inherited })
  if (!hasUsualRoot(spec)) return wordsWith(sandboxMountsOf(layout, spec, control?.directory))
  const shared =
    usualRoots.get(layout) ?? encodeSandboxMounts(commonMountsOf(layout, spec)).join('\0')
  usualRoots.set(layout, shared)
  return [shared, 'shared', ...wordsWith(perBuildMountsOf(layout, spec, control?.directory))]
}

/** Returns true if the build has the default mounts, which the spawner can prepare once and share. */
const hasUsualRoot = ({ store, image, network, extensions, devices = [] }: BuildSpec): boolean =>
  (store ?? image ?? extensions) === undefined && !network && devices.length === 0

/** Cache of the default mounts, encoded for the spawner. */
const usualRoots = new WeakMap<HostLayout, string>()

function plainWords(spec: BuildSpec, control: StartOptions['control']): string[] {
  const plain = unsandboxedBuildOf(spec, control?.env)
  const words = ['plain', 'cwd', plain.cwd]
  if (control?.inherited !== undefined) words.push('jobserver', control.inherited)
  words.push(...encodeArgvAndEnv([resolveBuilderPath(plain), ...plain.args], plain.env), 'end')
  return words
}
