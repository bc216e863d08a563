/** Minimal machines for tests: directories that are entered as the root file system. */
import { execFileSync, spawnSync } from 'node:child_process'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { BARE } from './needs.ts'

export interface BareMachine extends Disposable {
  readonly directory: string
}

export function openBareMachine(): BareMachine {
  const directory = mkdtempSync(join(tmpdir(), 'mesh-bare-'))
  execFileSync('cp', ['-a', `${BARE}/.`, directory])
  return {
    directory,
    [Symbol.dispose]: () => rmSync(directory, { recursive: true, force: true, maxRetries: 5 }),
  }
}

/** Returns a command that runs the shell command `line` inside the machine. */
export function inside({ directory }: BareMachine, line: string): [string, ...string[]] {
  const enter = `mount --bind "$1" "$1" && cd "$1" && mkdir -p .old && mount --rbind /dev dev && mount -t proc proc proc &&
    mount -t tmpfs tmpfs run && pivot_root . .old && cd / &&
    exec env -i PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME=/root sh -c "$2"`
  const namespaces = ['--mount', '--pid', '--fork', '--kill-child']
  return ['unshare', ...namespaces, 'sh', '-c', enter, 'sh', directory, line]
}

/** Runs `line` inside the machine and returns its stdout. Throws if it fails. */
export function runInside(machine: BareMachine, line: string): string {
  const [program, ...args] = inside(machine, line)
  const { status, stdout, stderr } = spawnSync(program, args, { encoding: 'utf8' })
  if (status === 0) return stdout
  throw new Error(`${line}: ended with ${status}: ${stdout}${stderr}`)
}
