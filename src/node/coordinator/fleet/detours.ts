/** Explains which nodes exchange their bytes through a store node instead of directly, and how to end that. */
import { BoundedMap } from '../../../base/bounded-map.ts'
import { formatDuration, formatTruncatedList } from '../../../base/units.ts'
import { canDial, listensOnNetwork } from '../../../wire/trust/peer-addresses.ts'
import type { PeerRecord } from '../../../wire/trust/peer-record.ts'
import { servesOthers } from '../../../wire/trust/roles.ts'
import { parseListenAddress } from '../../config/config-values.ts'

const DETOURS_MAX = 256
const DETOURS_SHOWN = 3
const SHOWN_MS = 3600_000

interface ReportedDetour {
  readonly between: readonly PeerRecord[]
  readonly atMs: number
}

/** Closed ports show in the nodes' records. Firewalls and NAT show only in what the nodes report. */
export class Detours {
  readonly #reported = new BoundedMap<string, ReportedDetour>(DETOURS_MAX)

  update(pair: readonly [PeerRecord, PeerRecord], isBlocked: boolean, nowMs: number): void {
    if (!pair.some(listensOnNetwork)) return
    const between = pair.toSorted((a, b) => a.name.localeCompare(b.name))
    const key = between.map(({ peerId }) => peerId).join()
    if (isBlocked) this.#reported.setNewest(key, { between, atMs: nowMs })
    else this.#reported.delete(key)
  }

  /** Returns one line for each finding. `nodes` are the records of all connected nodes. */
  notices(nodes: readonly PeerRecord[], nowMs: number): string[] {
    const current = new Map(nodes.map((node) => [node.peerId, node.addresses.join()]))
    const isUnchanged = ({ peerId, addresses }: PeerRecord): boolean =>
      (current.get(peerId) ?? addresses.join()) === addresses.join()
    const blocked = [...this.#reported.values()].filter(
      ({ between, atMs }) => nowMs - atMs < SHOWN_MS && between.every(isUnchanged),
    )
    const moreCount = blocked.length - DETOURS_SHOWN
    return [
      ...closedPortNotices(nodes),
      ...blocked.slice(-DETOURS_SHOWN).map((detour) => firewallNotice(detour, nodes, nowMs)),
      ...(moreCount > 0 ? [`further pairs of nodes that could not connect: ${moreCount}`] : []),
    ]
  }
}

function closedPortNotices(nodes: readonly PeerRecord[]): string[] {
  const closed = nodes.filter((node) => !listensOnNetwork(node))
  const withoutRoute = closed.filter(
    (node) =>
      servesOthers(node.roles) &&
      closed.some((other) => other.loopback !== node.loopback && !canDial(node, other)),
  )
  if (withoutRoute.length === 0) return []
  const names = formatTruncatedList(withoutRoute.map(({ name }) => name).toSorted())
  return [
    `other machines cannot dial ${names}, ${effectOf(nodes, withoutRoute)}: give mesh-node or mesh-node install-service the flags --listen :7421 --http :7420 there`,
  ]
}

function firewallNotice(
  { between, atMs }: ReportedDetour,
  nodes: readonly PeerRecord[],
  nowMs: number,
): string {
  const targets = between
    .filter(listensOnNetwork)
    .map(({ name, addresses: [address = ''], http }) => {
      const { host, port } = parseListenAddress(address) ?? {}
      const ports = [port, URL.parse(http ?? '')?.port].filter(Boolean)
      return `${name} (${host}, TCP ${ports.join(' and ')})`
    })
  return `${between.map(({ name }) => name).join(' and ')} could not connect ${formatDuration(nowMs - atMs)} ago, ${effectOf(nodes, between)}: open the firewall or NAT in front of ${targets.join(' and ')}`
}

function effectOf(nodes: readonly PeerRecord[], cutOff: readonly PeerRecord[]): string {
  const ids = new Set(cutOff.map(({ peerId }) => peerId))
  const stores = nodes
    .filter(
      (node) => node.roles.includes('store') && listensOnNetwork(node) && !ids.has(node.peerId),
    )
    .map(({ name, roles }) => `the ${roles.includes('root') ? 'root' : 'store node'} "${name}"`)
  if (stores.length === 0) return 'and no store node can pass inputs and outputs on'
  return `so inputs and outputs cross ${stores[0]}${stores.length > 1 ? ' or another store node' : ''}`
}
