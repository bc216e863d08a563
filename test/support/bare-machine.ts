/** Machines with next to nothing on them: directories, entered as the only file system. */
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

/** A command that becomes the shell of the machine, which runs `line`. */
export function inside({ directory }: BareMachine, line: string): [string, ...string[]] {
  const enter = `mount --bind "$1" "$1" && cd "$1" && mkdir -p .old && mount --rbind /dev dev && mount -t proc proc proc &&
    mount -t tmpfs tmpfs run && pivot_root . .old && cd / &&
    exec env -i PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME=/root sh -c "$2"`
  const namespaces = ['--mount', '--pid', '--fork', '--kill-child']
  return ['unshare', ...namespaces, 'sh', '-c', enter, 'sh', directory, line]
}

/** What the line prints there; it has to succeed. */
export function runInside(machine: BareMachine, line: string): string {
  const [program, ...args] = inside(machine, line)
  const { status, stdout, stderr } = spawnSync(program, args, { encoding: 'utf8' })
  if (status === 0) return stdout
  throw new Error(`${line}: ended with ${status}: ${stdout}${stderr}`)
}
