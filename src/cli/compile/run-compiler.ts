/** Runs a compiler of this machine for what it prints: a preprocessed source, or warnings. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { closeSync, fstatSync, openSync, readSync, unlinkSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { randomId } from '../../base/random.ts'
import type { Context } from '../invocation/context.ts'

/** Larger sources are compiled here. */
const OUTPUT_BYTES_MAX = 128 * 1024 * 1024

export interface Printed {
  readonly output: Buffer
  readonly messages: Buffer
}

/** Undefined where it fails or prints too much. */
export async function runCompiler(
  context: Context,
  [program = '', ...words]: readonly string[],
): Promise<Printed | undefined> {
  const { cwd, env, gone, stderr } = context
  // The compiler does not see the terminal.
  const colours = stderr.isTty && stderr.style.colour ? ['-fdiagnostics-color=always'] : []
  using output = new ScratchFile(context)
  using messages = new ScratchFile(context)
  const stdio = ['ignore', output.file, messages.file] as const
  const signal = gone === undefined ? {} : { signal: gone }
  try {
    const [code] = await once(
      spawn(program, [...colours, ...words], { cwd, env, stdio: [...stdio], ...signal }),
      'exit',
    )
    if (code !== 0 || output.size > OUTPUT_BYTES_MAX) return undefined
    return { output: output.read(), messages: messages.read() }
  } catch {
    // There is no such program, as the shell will say.
    return undefined
  }
}

/** Takes what a process prints: a pipe costs several times as much. Has no name, so that nothing is left behind. */
class ScratchFile {
  readonly file: number

  constructor({ random }: Context) {
    const path = join(tmpdir(), randomId(random, 'mesh-cc'))
    this.file = openSync(path, 'wx+', 0o600)
    unlinkSync(path)
  }

  get size(): number {
    return fstatSync(this.file).size
  }

  read(): Buffer {
    const bytes = Buffer.allocUnsafe(this.size)
    let at = 0
    while (at < bytes.byteLength) {
      const count = readSync(this.file, bytes, at, bytes.byteLength - at, at)
      if (count === 0) return bytes.subarray(0, at)
      at += count
    }
    return bytes
  }

  [Symbol.dispose](): void {
    closeSync(this.file)
  }
}
