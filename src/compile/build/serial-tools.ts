/** Tells the user of a tool that runs one job at a time how to use the farm. */
import { appendFileSync, mkdirSync, rmSync } from 'node:fs'
import { dirname, join } from 'node:path'
import type { Context } from '../../client/invocation/context.ts'
import { readOrEmptySync } from '../../io/fs/read-or-empty.ts'
import { quietly } from './build-log.ts'

const SERIAL_TOOLS = ['make', 'scons', 'cmake --build', 'ctest', 'debian/rules'] as const
export type SerialTool = (typeof SERIAL_TOOLS)[number]

/** The variable with the file of a ScriptTools. */
const TOOLS_ENV = 'MESH_SCRIPT_TOOLS'

export function serialAdviceOf(tool: SerialTool): string {
  const [how, work] = [
    tool === 'debian/rules' ? 'DEB_BUILD_OPTIONS=parallel' : '-j',
    tool === 'ctest' ? 'the tests are' : 'the build is',
  ]
  return `without ${how}, ${tool} runs one job at a time; to use the farm, give it ${how} if ${work} safe in parallel`
}

/**
 * The build tools that a script has started. They print no advice themselves, because a script may capture their output,
 * and may run `make clean` before `make -j`.
 */
export class ScriptTools implements Disposable {
  readonly env: Context['env']
  readonly #path: string

  constructor(cacheDirectory: string, pid: number) {
    this.#path = join(cacheDirectory, 'script-tools', String(pid))
    this.env = { [TOOLS_ENV]: this.#path }
    // A killed build with this pid may have left the file.
    this[Symbol.dispose]()
  }

  static add({ [TOOLS_ENV]: path }: Context['env'], tool: SerialTool | 'parallel'): void {
    if (path === undefined) return
    quietly(() => {
      mkdirSync(dirname(path), { recursive: true, mode: 0o700 })
      appendFileSync(path, `${tool}\n`)
    })
  }

  /** Returns the last tool, unless any had a job count. */
  findSerial(): SerialTool | undefined {
    const lines = readOrEmptySync(this.#path).trim().split('\n')
    return lines.includes('parallel') ? undefined : SERIAL_TOOLS.find((one) => one === lines.at(-1))
  }

  [Symbol.dispose](): void {
    quietly(() => rmSync(this.#path, { force: true }))
  }
}
