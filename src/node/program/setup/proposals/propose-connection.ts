/** Proposes a node's listen and parent addresses, based on the mesh that it will be part of. */
import { isLoopback, parseDialAddress } from '../../../config/config-values.ts'
import type { MeshChoice } from '../machine.ts'
import type { ProposedSetting } from './proposal.ts'

const NODE_PORT = 7421
const HTTP_PORT = 7420

export function proposeConnection(place: MeshChoice): ProposedSetting[] {
  switch (place.kind) {
    case 'alone':
      return [] // Propose nothing: by default the node listens only on loopback.
    case 'member':
      return proposeConnection({ kind: 'join', parents: [] }) // A member already knows its parents.
    case 'new':
      return [
        {
          setting: 'node.listen',
          value: [`:${NODE_PORT}`],
          reason: 'other machines dial this one',
        },
        dataPort,
      ]
    case 'join': {
      const { parents } = place
      const isHere =
        parents.length > 0 &&
        parents.every((parent) => isLoopback(parseDialAddress(parent)?.host ?? ''))
      return [
        ...(parents.length === 0
          ? []
          : [
              {
                setting: 'node.parents',
                value: [...parents],
                reason:
                  parents.length === 1
                    ? 'work comes from there'
                    : 'work comes from the first that answers',
              },
            ]),
        {
          setting: 'node.listen',
          value: ['none'],
          reason: 'it only dials out, which works behind any router',
        },
        ...(isHere ? [] : [dataPort]),
      ]
    }
  }
}

const dataPort: ProposedSetting = {
  setting: 'http.listen',
  value: `:${HTTP_PORT}`,
  reason: 'members fetch blobs here over TLS, at a third of the cost',
}
