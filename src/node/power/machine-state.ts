/** Derives the displayed state of a power-managed machine and of its offline node. */
import type {
  MachineView,
  StoredPowerCommand,
  StoredMachine,
} from '../../wire/machines/machines.ts'
import type { OfflineState } from '../../scheduler/state/events.ts'
import { formatRoughDuration } from '../../scheduler/explain/duration-text.ts'
import type { MachineFact } from '../../wire/machines/machine-fact.ts'

/** Name of the machine property that lists MAC addresses, separated by spaces. */
export const MAC_ADDRESSES_PROPERTY = 'mac'

interface Named {
  readonly name: string
  readonly isThere: boolean
  readonly facts?: readonly MachineFact[] | undefined
}

/** Returns a lookup from a machine to its node, by name or else by MAC address. Online nodes are preferred. */
export function machineToNodeLookup<Node>(
  nodes: Iterable<Node>,
  named: (node: Node) => Named,
): (machine: Pick<StoredMachine, 'name' | 'macs'>) => Node | undefined {
  const known = new Map<string, Node>()
  for (const node of nodes) {
    const { name, facts, isThere } = named(node)
    const cards =
      facts?.find((fact) => fact.name === MAC_ADDRESSES_PROPERTY)?.value.split(' ') ?? []
    // A reinstalled machine is a new node, so nodes can share a name or MAC address. Prefer the one that is online.
    for (const key of [name, ...cards]) if (isThere || !known.has(key)) known.set(key, node)
  }
  return ({ name, macs }) => {
    const key = [name, ...macs].find((one) => known.has(one))
    return key === undefined ? undefined : known.get(key)
  }
}

export function stateOfMachine(
  { broken, isOn, wokenWallMs }: StoredMachine,
  isNodeThere: boolean,
): MachineView['state'] {
  if (broken !== null) return 'broken'
  if (isNodeThere) return 'on'
  if (wokenWallMs !== null) return 'waking'
  if (isOn === null) return 'unknown'
  return isOn ? 'on' : 'off'
}

/** Returns whether the machine is booting, or has a pending command to power on or provision it. */
export const isStarting = (
  { wokenWallMs }: Pick<StoredMachine, 'wokenWallMs'>,
  next: StoredPowerCommand | undefined,
): boolean => wokenWallMs !== null || next?.action === 'on' || next?.action === 'provision'

/** Returns why a machine's node is offline, or `lost` if the machine's power state does not explain it. */
export function stateOfOfflineNode(
  machine: StoredMachine,
  next: StoredPowerCommand | undefined,
  wallMs: number,
): { readonly state: OfflineState; readonly note: string } {
  const { name, broken, isOn, wokenWallMs, wakeMs, wake } = machine
  if (broken !== null) return { state: 'broken', note: broken }
  if (isStarting(machine, next)) {
    const inMs = wakeMs === null ? 0 : (wokenWallMs ?? wallMs) + wakeMs - wallMs
    return {
      state: 'waking',
      note: inMs <= 0 ? 'starts' : `wakes in about ${formatRoughDuration(inMs)}`,
    }
  }
  const note = wake ? 'wakes when jobs need it' : `switched off: mesh power on ${name}`
  return isOn === false ? { state: 'sleeping', note } : { state: 'lost', note: '' }
}
