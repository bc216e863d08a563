/** The machines of one test, on a switch that nothing else is connected to. */
import { execFileSync } from 'node:child_process'
import { mkdtempSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { openLan, type Lan } from '../../../scripts/lan.ts'
import { installCommand, lacks, type MachineKind, type Need } from '../../support/needs.ts'
import { openContainer } from './container.ts'
import { openEmulated } from './emulated.ts'
import { makeFileSystem } from './file-system.ts'
import { Machine } from './machine.ts'

const MACHINES_MAX = 4
const NEEDS: Readonly<Record<MachineKind, readonly Need[]>> = {
  container: [],
  guix: ['a container with Guix'],
  amd64: ['an amd64 machine', 'qemu-system-x86_64', 'mke2fs'],
  arm64: ['an arm64 machine', 'an emulator of arm64 machines', 'aarch64-linux-gnu-gcc', 'mke2fs'],
}

/** Returns why a site with such a machine cannot be opened here, or false. */
export function lacksMachine(kind: MachineKind, ...more: readonly Need[]): string | false {
  if (process.geteuid?.() !== 0 || process.arch !== 'x64') return 'it needs root on x86-64'
  const reason = lacks('a container with systemd', 'cc', 'ip', 'ssh', ...NEEDS[kind], ...more)
  return reason && `${reason}; run: ${installCommand([reason])}`
}

// A signal would end the process without the event `exit`.
for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP']) process.once(signal, () => process.exit(1))

export class Site implements Disposable {
  // Not in /tmp, which may be in memory or forbid devices.
  readonly directory: string = mkdtempSync('/var/tmp/mesh-machines-')
  readonly #key = join(this.directory, 'key')
  /** Host 0 is the test itself. */
  readonly #lan: Lan = openLan({ hosts: MACHINES_MAX + 1 })
  readonly #machines: Machine[] = []

  readonly #onExit = (): void => this[Symbol.dispose]()

  constructor() {
    process.once('exit', this.#onExit)
    execFileSync('ssh-keygen', ['-q', '-t', 'ed25519', '-N', '', '-f', this.#key])
  }

  async boot(name: string, kind: MachineKind): Promise<Machine> {
    const [lan, host] = [this.#lan, this.#machines.length + 1]
    const access = { name, address: lan.address(host), within: lan.at(0), key: this.#key }
    const root = join(this.directory, name)
    makeFileSystem(kind, root, access)
    const isEmulated = kind === 'amd64' || kind === 'arm64'
    // An emulated machine has a port of its own on the switch, and takes over the address.
    if (isEmulated) lan.unplug(host)
    const backend = isEmulated
      ? openEmulated(kind, root, { ...access, within: lan.atSwitch })
      : openContainer(name, root, lan.at(host))
    const machine = new Machine(access, backend)
    this.#machines.push(machine)
    await machine.boot()
    return machine
  }

  [Symbol.dispose](): void {
    process.off('exit', this.#onExit)
    try {
      for (const machine of this.#machines) machine.stop()
    } finally {
      this.#lan[Symbol.dispose]()
      rmSync(this.directory, { recursive: true, force: true, maxRetries: 5 })
    }
  }
}
