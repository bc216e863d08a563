/** Where the systemd unit of a node is. `mesh-node` writes it, and `mesh` looks for it when no daemon answers. */
import { join } from 'node:path'

const UNIT_NAME = 'mesh-node.service'
export const PACKAGE_UNIT = `/usr/lib/systemd/system/${UNIT_NAME}`

export const unitPathOf = ({
  isRoot,
  home,
}: {
  readonly isRoot: boolean
  readonly home: string
}): string =>
  isRoot ? `/etc/systemd/system/${UNIT_NAME}` : join(home, '.config/systemd/user', UNIT_NAME)
