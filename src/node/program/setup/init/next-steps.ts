/** What remains to be done after a configuration was written. */
import { quoteIfNeeded } from '../../../../base/quote.ts'
import type { MeshChoice } from '../machine.ts'

export interface NextStep {
  readonly what: string
  /** A shell command, or an instruction if there is no command. */
  readonly command: string
}

export function nextSteps(
  place: MeshChoice,
  options: {
    /** Path of the configuration file; undefined if it is the default. */
    readonly config: string | undefined
    /** Path of the data directory; undefined if it is the default. */
    readonly data: string | undefined
    readonly isWithUnit: boolean
  },
): NextStep[] {
  const flag = options.config === undefined ? '' : ` --config ${quoteIfNeeded(options.config)}`
  const start = { what: 'start it', command: `mesh-node${flag}` }
  const boot = { what: 'at boot', command: `mesh-node install-service${flag}` }
  const client = options.data === undefined ? 'mesh' : `mesh --data ${quoteIfNeeded(options.data)}`
  const look = { what: 'look at it', command: `${client} nodes` }
  const common = [start, look, ...(options.isWithUnit ? [] : [boot])]
  switch (place.kind) {
    case 'alone':
    case 'member':
      return common
    case 'new':
      return [...common, { what: 'add others', command: `${client} token create` }]
    case 'join':
      return [
        { what: 'at the root', command: 'mesh token create' },
        { what: 'join it', command: `mesh-node join TOKEN${flag}` },
        ...common,
      ]
  }
}
