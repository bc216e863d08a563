/** A lower bound on the cost of hermetic jobs: two shells that only run the sandbox helper in a loop. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync } from 'node:fs'
import { chmod, mkdir, mkdtemp, rm, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { BuildSpec } from '../../src/worker/executor/executor.ts'
import { findSandboxHelper } from '../../src/worker/sandbox/helper-program.ts'
import {
  sandboxMountsOf,
  readHostLayout,
  WRITABLE_DIRECTORIES,
  type HostLayout,
} from '../../src/worker/sandbox/sandbox-layout.ts'
import { encodeSandboxSpec } from '../../src/worker/sandbox/helper-command.ts'
import { timed } from '../subject.ts'

/** Equal to the number of workers in the small mesh. */
const LANES = 2
/** The helper reads its command from a file. Its report would need a socket, and is discarded. */
const LOOP = 'read go; for order in "$1"/order-*; do "$0" 3<"$order" || exit; done'

export interface SandboxLoop extends AsyncDisposable {
  /** Runs a shell command `count` times, and returns the elapsed milliseconds. */
  run(count: number, command: string): Promise<number>
}

/** Prepares the loop. Returns undefined if the helper cannot be compiled. */
export async function openSandboxLoop(): Promise<SandboxLoop | undefined> {
  await using stack = new AsyncDisposableStack()
  const directory = await mkdtemp(join(tmpdir(), 'mesh-loop-'))
  stack.defer(() => rm(directory, { recursive: true }))
  const helper = await findSandboxHelper(directory).catch(() => undefined)
  if (helper === undefined) return undefined
  const layout = readHostLayout(directory)
  const opened = stack.move()
  return {
    async run(count, command) {
      const lanes = await Promise.all(
        Array.from({ length: LANES }, async () =>
          prepare(helper, layout, await mkdtemp(join(directory, 'lane-')), count / LANES, command),
        ),
      )
      return await timed(() => Promise.all(lanes.map((go) => go())))
    },
    [Symbol.asyncDispose]: () => opened.disposeAsync(),
  }
}

/** Starts a shell that waits until the returned function is called. All its builds have the same directories. */
async function prepare(
  helper: string,
  layout: HostLayout,
  directory: string,
  count: number,
  command: string,
): Promise<() => Promise<void>> {
  for (const name of WRITABLE_DIRECTORIES) {
    await mkdir(join(directory, name))
    await chmod(join(directory, name), 0o777)
  }
  const spec: BuildSpec = {
    attempt: 'loop',
    isolation: 'namespace',
    directory,
    argv: ['/bin/sh', '-c', command],
    env: { out: '/build/out/out' },
    cwd: '/build/work',
    inputs: [],
    network: false,
    limits: { timeoutMs: 60_000, maxSilentMs: 60_000, maxLogBytes: 1024 },
  }
  const shell = spawn('/bin/sh', ['-c', LOOP, helper, directory], {
    stdio: ['pipe', 'ignore', 'ignore'],
  })
  const inside = { places: sandboxMountsOf(layout, spec), inherited: undefined }
  const words = ['parent', `${shell.pid ?? 0}`, ...encodeSandboxSpec(layout, spec, inside)]
  const input = `${words.join('\0')}\0`
  for (let at = 0; at < count; at += 1) await writeFile(join(directory, `order-${at}`), input)
  return async () => {
    shell.stdin.end('\n')
    await once(shell, 'exit')
    if (shell.exitCode !== 0 || !existsSync(join(directory, 'out/out')))
      throw new Error(`the sandbox helper has built nothing, and ended with ${shell.exitCode}`)
  }
}
