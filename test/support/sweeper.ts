/** Finds the `mesh-sweeper` child of a spawner. */
import { readFileSync } from 'node:fs'
import { ifAccessible } from '../../src/io/fs/if-accessible.ts'
import { childrenOf } from '../../src/proc/process-tree.ts'

export const sweeperOf = (spawner: number): number | undefined =>
  childrenOf(spawner).find(
    (pid) =>
      ifAccessible(() => readFileSync(`/proc/${pid}/comm`, 'utf8'), 'ESRCH') === 'mesh-sweeper\n',
  )
