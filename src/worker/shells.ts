/**
 * Recreates an action's sandbox for interactive use: the same root, inputs and environment, with a shell instead of the
 * builder. If the failed attempt was kept, the shell has its files.
 *
 * The daemon only prepares the sandbox. The client starts it at its own terminal, so it must run as the daemon's user.
 */
import { chmod, mkdir, rm, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { MeshError } from '../base/errors.ts'
import { runJob, type FileWorkers } from '../files/threads/file-workers.ts'
import { inputEntriesOfAction, type Action } from '../wire/jobs/action.ts'
import { decodeTree, type Entry } from '../wire/core/tree.ts'
import { makeAttemptDirectory } from './attempt/attempt-directory.ts'
import { materializeInputs, obtainInputs, type InputDownloader } from './attempt/inputs.ts'
import type { BuildSpec, SandboxChoice } from './executor/executor.ts'
import type { MaterializedTrees } from './inputs/materialized.ts'
import type { RunnableSystem } from './probe/systems.ts'
import { encodeShellSpec } from './sandbox/helper-command.ts'
import { shellQuote } from '../base/quote.ts'
import { readHostLayout, type HostLayout } from './sandbox/sandbox-layout.ts'
import { sandboxDirectory } from './sandbox/sandbox.ts'
import type { PreparedVmLaunch } from './vm/guest-build.ts'
import { afterRemovals, restoreDirectories } from './attempt/restored-directory.ts'
import { KEPT_IMAGE } from './attempt/kept-directory.ts'
import { OBJECT_BYTES_MAX } from '../wire/codec/cbor.ts'
import type { BlobStore } from '../store/blob-store.ts'
import { parseJobExtensions } from '../wire/jobs/job-extensions.ts'

const SHELLS_MAX = 16
/** Interactive shells have no timeouts. */
const NO_LIMITS = { timeoutMs: 2 ** 31 - 1, maxSilentMs: 2 ** 31 - 1, maxLogBytes: 0 }
/** The command that the client runs. It reads `input` from descriptor 3, a socket, and reports there. */
interface ShellCommand {
  readonly program: string
  readonly input: string
}

export interface PreparedDebugShell extends AsyncDisposable {
  readonly command: ShellCommand
}

export interface DebugShellDeps {
  readonly trees: MaterializedTrees
  readonly executor: { readonly sandbox: SandboxChoice }
  readonly machine: { readonly systems: readonly RunnableSystem[] }
  readonly vms: { shellOf(spec: BuildSpec, signal: AbortSignal): Promise<PreparedVmLaunch> }
  readonly workers: FileWorkers
  readonly store: BlobStore
  readonly obtain: InputDownloader
  readonly hold: (entries: readonly Entry[]) => Disposable
}

export interface DebugShellRequest {
  readonly action: Action
  /** System of the environment in which the action ran. */
  readonly host: string
  /** Extra environment variables that describe the job. */
  readonly env: Readonly<Record<string, string>>
  /** The command to run instead of the builder; an interactive shell if empty. */
  readonly argv: readonly string[]
  /** The directory that `--keep-failed` kept, which is in the store with all its files. */
  readonly kept?: Extract<Entry, { kind: 'dir' }> | undefined
  /** The client process that starts the sandbox. The sandbox dies with it. */
  readonly parentPid: number
}

export class DebugShellManager {
  readonly #deps: DebugShellDeps
  readonly #data: string
  readonly #directory: string
  #count = 0
  #openCount = 0

  /** `data` is the data directory. `directory` holds the attempt directories, and is cleared at startup. */
  constructor(
    deps: DebugShellDeps,
    options: { readonly data: string; readonly directory: string },
  ) {
    this.#deps = deps
    this.#data = options.data
    this.#directory = options.directory
  }

  /** Prepares a shell. Throws MESH0501 for an unavailable input, and MESH0604 if this machine cannot run it. */
  async open(request: DebugShellRequest, signal: AbortSignal): Promise<PreparedDebugShell> {
    const { executor, workers, vms } = this.#deps
    const { action } = request
    this.#refuse(action)
    if (this.#openCount >= SHELLS_MAX)
      throw new MeshError('MESH0303', `${SHELLS_MAX} shells are open on this node`)
    this.#openCount += 1
    await using cleanup = new AsyncDisposableStack()
    cleanup.defer(() => {
      this.#openCount -= 1
    })
    const directory = join(this.#directory, `shell-${process.pid}-${(this.#count += 1)}`)
    await mkdir(directory, { mode: 0o711 })
    cleanup.defer(() => runJob(workers, 'remove-tree', directory))
    const layout = readHostLayout(sandboxDirectory(this.#data))
    const fresh = await this.#specOf(request, directory, { cleanup, signal })
    const own =
      request.kept === undefined
        ? fresh
        : await this.#restore(fresh, request.kept, { cleanup, owner: layout })
    const script = join(directory, 'home', 'builder.sh')
    // A VM has its own home directory, so pass the script as an input.
    const shown = {
      path: '/build/home/builder.sh',
      source: { kind: 'file', hostPath: script },
    } as const
    const spec =
      own.guest === undefined
        ? own
        : cleanup.use(await vms.shellOf({ ...own, inputs: [...own.inputs, shown] }, signal)).spec
    makeAttemptDirectory(spec, layout)
    // The kept home directory may have a link of this name.
    await rm(script, { recursive: true, force: true })
    await writeFile(script, `exec ${action.argv.map(shellQuote).join(' ')}\n`, { flag: 'wx' })
    await chmod(script, 0o644) // the umask may have removed bits
    const input = encodeShellSpec(layout, spec, request.parentPid)
    const command = { program: executor.sandbox.program, input }
    const opened = cleanup.move()
    return { command, [Symbol.asyncDispose]: () => opened.disposeAsync() }
  }

  /** Fills the shell's directories, and puts the build's changes to its image on top as one more layer. */
  async #restore(
    spec: BuildSpec,
    kept: NonNullable<DebugShellRequest['kept']>,
    { cleanup, owner }: { readonly cleanup: AsyncDisposableStack; readonly owner: HostLayout },
  ): Promise<BuildSpec> {
    const { trees, store, hold } = this.#deps
    cleanup.use(hold([kept]))
    const { path } = cleanup.adopt(await trees.acquire(kept), (tree) => tree.release())
    await restoreDirectories(path, spec.directory, owner)
    const restored = { ...spec, env: { ...spec.env, MESH_RERUN: '1' } }
    const listing = await store.read(kept.digest, OBJECT_BYTES_MAX)
    const changes = listing && decodeTree(listing).find(({ name }) => name === KEPT_IMAGE.changed)
    if (spec.image === undefined || changes?.entry.kind !== 'dir') return restored
    const top = cleanup.adopt(await trees.acquireLayer(changes.entry, 'layer'), (tree) =>
      tree.release(),
    )
    const image = { ...spec.image, layers: [top.path, ...spec.image.layers] }
    return { ...restored, image, argv: afterRemovals(path, spec.argv) }
  }

  #refuse(action: Action): void {
    const { sandbox } = this.#deps.executor
    const problem = !action.sealed
      ? 'it is not hermetic (sealed = false), and so has no environment of its own'
      : sandbox.method === 'none'
        ? `this machine has no sandbox: ${sandbox.reasons.join('; ')}`
        : action.image !== undefined && action.vm === undefined
          ? sandbox.imageProblem
          : undefined
    if (problem !== undefined)
      throw new MeshError('MESH0604', `the place in which it ran cannot be opened here: ${problem}`)
  }

  async #specOf(
    { action, host, env, argv }: DebugShellRequest,
    directory: string,
    context: {
      readonly cleanup: AsyncDisposableStack
      readonly signal: AbortSignal
    },
  ): Promise<BuildSpec> {
    const { cleanup, signal } = context
    const { trees, obtain, hold, machine } = this.#deps
    cleanup.use(hold(inputEntriesOfAction(action)))
    await obtainInputs(obtain, action, { name: env['MESH_JOB'] ?? 'the job', signal })
    const { inputs, image, guest } = cleanup.use(
      await materializeInputs({ trees, systems: machine.systems }, action, host, {
        mayOverlay: false,
      }),
    )
    return {
      attempt: 'shell',
      isolation: action.image === undefined ? 'namespace' : 'image',
      directory,
      argv: argv.length === 0 ? ['/bin/sh', '-i'] : argv,
      env: { ...action.env, ...env },
      cwd: action.cwd,
      inputs,
      image,
      guest,
      network: action.network,
      extensions: parseJobExtensions(action),
      limits: NO_LIMITS,
    }
  }
}
