/** Runs the compiled C client with stand-ins for Node, the resident process and the compiler, to show its own decisions. */
import { copyFileSync, existsSync, linkSync } from 'node:fs'
import { join } from 'node:path'
import { shellQuote } from '../../../src/base/quote.ts'
import { shell, type Said } from '../../e2e/compiles.ts'
import { DIST } from '../../support/programs.ts'
import { withWarmProcess } from '../../support/warm-process.ts'
import { Workplace } from '../mesh-process.ts'

export type Env = Readonly<Record<string, string>>

const CLIENT = join(DIST, `cli/warm/mesh-client-${process.arch}`)
const SERVER = join(import.meta.dirname, 'scripted-server.ts')
/** The client starts its server with three flags and a program before the socket. */
const NODE = `#!/bin/sh
case $1 in -*) [ -e "$HOME/broken" ] || exec ${[process.execPath, SERVER].map(shellQuote).join(' ')} "$5" ;; esac
[ "$2" != --version ] || exit 1
printf node
`

/** Node prints `node`, and a compiler prints its command line. With a file `broken`, neither the server nor the client's trial of Node starts. */
export class BareClient implements Disposable {
  readonly place = new Workplace()
  readonly #server = withWarmProcess(this.place)
  /** The client and its first two arguments, quoted for a shell. */
  readonly command: string

  constructor() {
    const { place } = this
    const words = [CLIENT, place.write('node', NODE, 0o755), place.write('cli/main.js', '')]
    this.command = words.map(shellQuote).join(' ')
    place.write('cli/warm/warm-main.js', '')
    for (const name of ['gcc', 'rustc'])
      place.write(`bin/${name}`, `#!/bin/sh\nprintf %s "${name} $*"\n`, 0o755)
    place.env['PATH'] = `${place.directory}/bin:${place.env['PATH']}`
    // Under make, the first compile starts the server.
    place.env['MAKELEVEL'] = '1'
  }

  /** Runs the client with arguments in the syntax of bash. */
  run(line: string, env: Env = {}): Promise<Said> {
    return shell(this.place, `exec ${this.command} ${line}`, env)
  }

  /** Runs the launcher of a build tool with `path` as its PATH, and returns the PATH that the tool gets. */
  async pathOfTool(line: string, path: string): Promise<string> {
    const { place } = this
    const [name = ''] = line.split(' ')
    const [copy, launcher] = [join(place.directory, 'copy'), join(place.directory, 'tools', name)]
    const tool = place.write(`real/${name}`, '#!/bin/sh\nprintf %s "$PATH"\n', 0o755)
    place.write(`tools/.${name}.command`, `${CLIENT}\0node\0main\0tool\0${tool}\0`)
    if (!existsSync(copy)) copyFileSync(CLIENT, copy)
    if (!existsSync(launcher)) linkSync(copy, launcher)
    return (await shell(place, `PATH=${shellQuote(path)} tools/${line}`)).stdout
  }

  [Symbol.dispose](): void {
    this.#server[Symbol.dispose]()
    this.place[Symbol.dispose]()
  }
}
