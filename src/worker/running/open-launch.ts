/**
 * Chooses whether the spawner or this process starts a build and writes its log. The spawner does both if there is one,
 * except that the output of a build with secrets passes through this process to be masked.
 */
import { join } from 'node:path'
import type { Clock } from '../../base/clock.ts'
import { SecretPatterns } from '../credentials/secret-patterns.ts'
import type { BuildSpec, SandboxChoice } from '../executor/executor-protocol.ts'
import type { PipePool } from '../executor/pipe-pool.ts'
import type { HostLayout } from '../sandbox/sandbox-layout.ts'
import type { Spawner } from '../spawner/spawner.ts'
import { BuildOutputLogger, type OutputListener } from './build-output.ts'
import type { BuildLauncher, BuildProcess, StartOptions } from './build-process.ts'
import { startUnsandboxed } from './unsandboxed-process.ts'
import { startSandboxed } from './sandboxed-process.ts'
import { SpawnerBuildLauncher, startViaSpawner } from './spawned-launch.ts'

interface LaunchDeps {
  readonly clock: Clock
  readonly pipes: PipePool
  readonly sandbox: SandboxChoice
  readonly layout: HostLayout
  readonly spawner?: (() => Spawner) | undefined
}

/** Opens the build's log and returns its launcher. The attempt directory must exist. */
export async function openBuildLauncher(
  deps: LaunchDeps,
  spec: BuildSpec,
  listener: OutputListener,
): Promise<BuildLauncher> {
  const { clock, pipes, layout } = deps
  const spawner = deps.spawner?.()
  const { credentials, directory, limits } = spec
  const log = { path: join(directory, 'log'), sizeBytesMax: limits.maxLogBytes }
  if (spawner !== undefined && credentials === undefined)
    return new SpawnerBuildLauncher({ clock, spawner, layout }, spec, { log, listener })
  const patterns =
    credentials && new SecretPatterns(credentials.map(({ value }) => Buffer.from(value, 'base64')))
  const output = await BuildOutputLogger.open({ clock, pipes, patterns }, log, listener)
  return new ReadLaunch({ ...deps, spawner }, spec, output)
}

type ReadDeps = Pick<LaunchDeps, 'sandbox' | 'layout'> & { readonly spawner: Spawner | undefined }

/** A launcher for which this process reads and logs the build's output. */
class ReadLaunch implements BuildLauncher {
  readonly #deps: ReadDeps
  readonly #spec: BuildSpec
  readonly #output: BuildOutputLogger

  constructor(deps: ReadDeps, spec: BuildSpec, output: BuildOutputLogger) {
    this.#deps = deps
    this.#spec = spec
    this.#output = output
  }

  get sizeBytes(): number {
    return this.#output.sizeBytes
  }
  get stderrTail(): string {
    return this.#output.stderrTail
  }
  limit(sizeBytesMax: number): void {
    this.#output.limit(sizeBytesMax)
  }
  note(line: string): void {
    this.#output.note(line)
  }

  async start(options: StartOptions): Promise<BuildProcess> {
    const writers = await this.#output.connect()
    try {
      return await this.#startWith(writers, options)
    } finally {
      this.#output.read()
    }
  }

  async #startWith(
    output: readonly [number, number],
    options: StartOptions,
  ): Promise<BuildProcess> {
    const { spawner, sandbox, layout } = this.#deps
    if (spawner !== undefined) {
      const build = spawner.open(this.#spec.attempt, undefined)
      const paths = output.map((fd) => `/proc/${process.pid}/fd/${fd}`)
      try {
        return await startViaSpawner(build, this.#spec, { ...options, layout, outputs: paths })
      } finally {
        if (!build.isStarted) build.close()
      }
    }
    const { control } = options
    if (this.#spec.isolation === 'host') return startUnsandboxed(this.#spec, { output, control })
    return await startSandboxed({ sandbox, layout }, this.#spec, { output, control })
  }

  drain(): Promise<void> {
    return this.#output.drain()
  }
  async [Symbol.asyncDispose](): Promise<void> {
    await this.#output[Symbol.asyncDispose]()
  }
}
