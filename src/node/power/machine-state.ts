/** What is to be said of a machine, and of the node that runs on it while it is away. Pure. */
import type { MachineView, StoredCommand, StoredMachine } from '../../wire/machines/machines.ts'
import type { AwayState } from '../../scheduler/state/events.ts'
import { about } from '../../scheduler/explain/words.ts'
import type { Fact } from '../../wire/machines/machine-fact.ts'

/** The name of the fact with the addresses of a machine's network cards, apart by blanks. */
export const MACS_FACT = 'mac'

interface Named {
  readonly name: string
  readonly isThere: boolean
  readonly facts?: readonly Fact[] | undefined
}

/** Finds the node that runs on a machine: by its name, else by a network card; one that is there before others. */
export function nodesOnMachines<Node>(
  nodes: Iterable<Node>,
  named: (node: Node) => Named,
): (machine: Pick<StoredMachine, 'name' | 'macs'>) => Node | undefined {
  const known = new Map<string, Node>()
  for (const node of nodes) {
    const { name, facts, isThere } = named(node)
    const cards = facts?.find((fact) => fact.name === MACS_FACT)?.value.split(' ') ?? []
    // A machine that was set up anew is another node than before.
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

/** Whether the machine starts, or is about to. One that is being provisioned is off first, and then starts as well. */
export const isStarting = (
  { wokenWallMs }: Pick<StoredMachine, 'wokenWallMs'>,
  next: StoredCommand | undefined,
): boolean => wokenWallMs !== null || next?.action === 'on' || next?.action === 'provision'

/** `lost` where the machine explains nothing. */
export function stateOfAwayNode(
  machine: StoredMachine,
  next: StoredCommand | undefined,
  wallMs: number,
): { readonly state: AwayState; readonly note: string } {
  const { name, broken, isOn, wokenWallMs, wakeMs, wake } = machine
  if (broken !== null) return { state: 'broken', note: broken }
  if (isStarting(machine, next)) {
    const inMs = wakeMs === null ? 0 : (wokenWallMs ?? wallMs) + wakeMs - wallMs
    return { state: 'waking', note: inMs <= 0 ? 'starts' : `wakes in about ${about(inMs)}` }
  }
  const note = wake ? 'wakes when jobs need it' : `switched off: mesh power on ${name}`
  return isOn === false ? { state: 'sleeping', note } : { state: 'lost', note: '' }
}
