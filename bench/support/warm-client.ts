/** A resident `mesh` client that is private to one cluster. */
import { join } from 'node:path'
import { ifAccessible } from '../../src/io/fs/if-accessible.ts'
import type { Cluster } from '../../scripts/cluster.ts'
import { processesOf } from './processes.ts'

export class WarmClient implements Disposable {
  /** The variables for commands that are to use the warm process; the second such command starts it. */
  readonly env: Readonly<Record<string, string>>
  readonly #directory: string

  constructor({ directory }: Pick<Cluster, 'directory'>) {
    this.env = { MESH_WARM: '1', XDG_RUNTIME_DIR: directory }
    this.#directory = directory
  }

  get pids(): number[] {
    return processesOf(join(this.#directory, 'mesh'))
  }

  [Symbol.dispose](): void {
    for (const pid of this.pids) ifAccessible(() => process.kill(pid, 'SIGTERM'), 'ESRCH')
  }
}
