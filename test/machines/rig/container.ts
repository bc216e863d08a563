/** A machine in namespaces of its own, on the host's kernel. Its cgroups are of version 2, and have no controllers. */
import { execFileSync } from 'node:child_process'
import { mkdirSync } from 'node:fs'
import { join } from 'node:path'
import { kernelControlFiles as files } from '../../../src/worker/cgroups/control-files.ts'
import { findHierarchies } from '../../../src/io/fs/cgroup-hierarchies.ts'
import { HostProcess } from './host-process.ts'
import type { Backend } from './machine.ts'

const INIT = join(import.meta.dirname, 'container-init.sh')
const END_MS_MAX = 300_000
const NAMESPACES = ['--mount', '--pid', '--uts', '--ipc', '--cgroup', '--fork', '--kill-child']

/** `within` enters the machine's network namespace. */
export function openContainer(name: string, root: string, within: readonly string[]): Backend {
  const hierarchy = findHierarchies().find(({ version }) => version === 2)
  if (hierarchy === undefined) throw new Error('systemd needs cgroup v2, which is not mounted here')
  const cgroup = join(hierarchy.own, `machine-${process.pid}-${name}`)
  const enter = ['sh', '-c', 'echo $$ >"$0/cgroup.procs" && exec "$@"', cgroup]
  const host = new HostProcess()
  return {
    run() {
      removeWhenEmpty(cgroup)
      mkdirSync(cgroup)
      return host.run([...enter, ...within, 'unshare', ...NAMESPACES, INIT, root])
    },
    stop() {
      host.kill()
      removeWhenEmpty(cgroup)
    },
  }
}

/** Blocks, since it also runs when the test's process exits. */
function removeWhenEmpty(cgroup: string): void {
  const wait = 'while grep -qs "populated 1" "$0/cgroup.events"; do sleep 0.05; done'
  execFileSync('sh', ['-c', wait, cgroup], { timeout: END_MS_MAX })
  removeTree(cgroup)
}

function removeTree(cgroup: string): void {
  if (files.read(join(cgroup, 'cgroup.events')) === undefined) return
  for (const name of files.groupsIn(cgroup)) removeTree(join(cgroup, name))
  files.remove(cgroup)
}
