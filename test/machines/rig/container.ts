/** A machine in namespaces of its own, on the host's kernel. Its cgroups are of version 2, and have no controllers. */
import { mkdirSync } from 'node:fs'
import { join } from 'node:path'
import { until } from '../../../scripts/cluster.ts'
import { kernelControlFiles as files } from '../../../src/worker/cgroups/control-files.ts'
import { findHierarchies } from '../../../src/worker/cgroups/hierarchies.ts'
import { HostProcess } from './host-process.ts'
import type { Backend } from './machine.ts'

const INIT = join(import.meta.dirname, 'container-init.sh')
const NAMESPACES = ['--mount', '--pid', '--uts', '--ipc', '--cgroup', '--fork', '--kill-child']

/** `within` enters the machine's network namespace. */
export function openContainer(name: string, root: string, within: readonly string[]): Backend {
  const hierarchy = findHierarchies(files).find(({ version }) => version === 2)
  if (hierarchy === undefined) throw new Error('systemd needs cgroup v2, which is not mounted here')
  const cgroup = join(hierarchy.own, `machine-${process.pid}-${name}`)
  const enter = ['sh', '-c', 'echo $$ >"$0/cgroup.procs" && exec "$@"', cgroup]
  const host = new HostProcess()
  const release = async (): Promise<void> => {
    await until(`the processes of ${name} to end`, () =>
      Promise.resolve(
        files.read(join(cgroup, 'cgroup.events'))?.includes('populated 1') ? undefined : true,
      ),
    )
    removeTree(cgroup)
  }
  return {
    async run() {
      await release()
      mkdirSync(cgroup)
      return await host.run([...enter, ...within, 'unshare', ...NAMESPACES, INIT, root])
    },
    kill() {
      host.kill()
    },
    release,
  }
}

function removeTree(cgroup: string): void {
  if (files.read(join(cgroup, 'cgroup.events')) === undefined) return
  for (const name of files.groupsIn(cgroup)) removeTree(join(cgroup, name))
  files.remove(cgroup)
}
