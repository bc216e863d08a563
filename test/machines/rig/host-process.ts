/** The process of the host that a machine lives in. It ends with the test, however that ends. */
import { spawn, type ChildProcess } from 'node:child_process'
import { once } from 'node:events'

const OUTPUT_LENGTH_MAX = 16_384

export class HostProcess {
  #child: ChildProcess | undefined

  /** Resolves with the end of the command's output when it has exited. */
  async run(command: readonly string[]): Promise<string> {
    const child = spawn('setpriv', ['--pdeathsig', 'KILL', ...command], {
      stdio: ['ignore', 'pipe', 'pipe'],
    })
    this.#child = child
    let output = ''
    for (const stream of [child.stdout, child.stderr])
      stream
        .setEncoding('utf8')
        .on('data', (text: string) => (output = (output + text).slice(-OUTPUT_LENGTH_MAX)))
    await once(child, 'close')
    return output
  }

  kill(): void {
    this.#child?.kill('SIGKILL')
  }
}
