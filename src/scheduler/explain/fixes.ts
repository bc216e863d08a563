/** Suggests fixes for a waiting job, each with a graph file location or a command. */
import { HOW_TO_OPEN_HOST, OWN_USER_ONLY_LABEL } from '../match/sandbox-hints.ts'
import { formatSize, formatTruncatedList } from '../../base/units.ts'
import type { RequirementVerdict, WaitReasonKind, NodeGroupVerdicts } from '../../wire/api/api.ts'
import { extensionInRequirement, IMAGES_ONLY_LABEL, VM_ONLY_LABEL } from '../match/match.ts'
import type { Step } from '../state/model.ts'
import type { AwayNode } from './class-node-match-cache.ts'

export interface Fix {
  readonly text: string
  /** A location such as `kernel.mesh.toml:11`, a command, or empty. */
  readonly how: string
}

export interface FixContext {
  readonly step: Step
  readonly class: WaitReasonKind | null
  /** All nodes, grouped by the requirements that they pass and fail. */
  readonly groups: readonly NodeGroupVerdicts[]
  /** Matching nodes that are unavailable, with the reason. */
  readonly away: readonly AwayNode[]
  readonly hasOthersAhead: boolean
}

export const OPEN_HOST: Fix = {
  text: "let a worker without a sandbox run all members' jobs, with the rights of its user:",
  how: HOW_TO_OPEN_HOST,
}

export function suggestFixes(context: FixContext): Fix[] {
  const { step, away } = context
  const names = (...states: readonly string[]): string[] =>
    away.filter(({ state }) => states.includes(state)).map(({ name }) => name)
  switch (context.class) {
    case 'unsatisfiable':
      return unsatisfiableFixes(context)
    case 'rebind':
      return [
        {
          text: 'bring back a node with the userland that the request began with, or start over',
          how: `mesh retry --rebind ${step.request.wire.id}`,
        },
      ]
    case 'away':
    case 'power':
      return awayFixes(names)
    case 'drain':
      return undrainFixes(names('draining', 'drained'))
    case 'quarantined':
      return undrainFixes(names('quarantined'))
    case 'held':
      return [{ text: 'release it', how: `mesh release ${releaseTarget(step)}` }]
    case 'unreachable':
      return [
        {
          text: 'start a node with role store that both can dial',
          how: 'mesh token create --role store, and there mesh-node join --run --listen MULTIADDR',
        },
      ]
    case 'missing':
      return [
        {
          text: 'start the node that was seen with it, or submit again where the files are',
          how: '',
        },
      ]
    case 'inputs':
      return inputFixes(step)
    case 'busy':
    case 'faster':
    case 'reserved':
      return context.hasOthersAhead
        ? [{ text: 'raise its priority', how: `mesh boost ${step.id}` }]
        : []
    case 'votes':
    case 'version':
    case 'subtree':
    case 'refused':
      return [ADD_MACHINE]
    case 'share':
    case 'locality':
    case 'lookup':
    case 'recovery':
    case 'retry':
    case 'other':
    case null:
      return []
  }
}

/** Suggests the smallest set of requirement changes that would make some node match. */
function unsatisfiableFixes({ step, groups }: FixContext): Fix[] {
  const fixes: Fix[] = []
  const lacking = groups
    .map(({ verdicts }) => verdicts.filter(({ ok, permanent }) => !ok && permanent))
    .filter((verdicts) => verdicts.length > 0)
  const crossable = new Set<string>()
  for (const verdicts of lacking)
    for (const { cross } of verdicts)
      if (cross !== undefined && step.derivation.hosts.length === 0) crossable.add(cross)
  // Skip nodes of another system: they need different inputs, so relaxing a requirement would not help.
  const alike = lacking.filter(
    (verdicts) => !verdicts.some(({ requirement }) => requirement === 'system'),
  )
  const fewest = Math.min(...alike.map((verdicts) => verdicts.length))
  const chosen = alike.filter((verdicts) => verdicts.length === fewest)
  const done = new Set<string>()
  for (const verdicts of chosen)
    for (const verdict of verdicts) {
      if (done.has(verdict.requirement)) continue
      done.add(verdict.requirement)
      const most = Math.max(
        0,
        ...chosen.flatMap((others) =>
          others.flatMap(({ requirement, total = 0 }) =>
            requirement === verdict.requirement ? [total] : [],
          ),
        ),
      )
      const fix = relaxed(step, verdict, most)
      if (fix !== undefined) fixes.push(fix)
      if (verdict.requirement === 'isolation' && verdict.have === 'host')
        fixes.push({ text: 'give the node a sandbox; run there:', how: 'mesh-node guess-env' })
    }
  for (const system of [...crossable].slice(0, 2))
    fixes.push({
      text: `add a cross toolchain for ${system.split('-')[0] ?? system} hosts`,
      how: 'mesh explain cross',
    })
  if (!fixes.some(({ how }) => how.startsWith(ADD_MACHINE.how))) fixes.push(ADD_MACHINE)
  return fixes
}

/** Suggests a fix for one failed requirement. `most` is the largest amount that a candidate node has. */
function relaxed(step: Step, verdict: RequirementVerdict, most: number): Fix | undefined {
  const { requirement } = verdict
  switch (requirement) {
    case 'memory':
    case 'disk':
      return most === 0
        ? undefined
        : {
            text: `lower needs.${requirement} to ${formatSize(most)} or less`,
            how: placeOf(step, requirement),
          }
    case 'cpus':
      return most === 0
        ? undefined
        : { text: `lower needs.cpus to ${most} or less`, how: placeOf(step, 'cpus') }
    case 'kernel':
      return { text: 'name an image with a kernel in needs.kernel', how: 'mesh image ls' }
    case 'isolation':
      if (verdict.have === OWN_USER_ONLY_LABEL) return OPEN_HOST
      if (verdict.have === VM_ONLY_LABEL)
        return { text: 'set needs.isolation = "vm"', how: placeOf(step, 'sealed') }
      if (verdict.want === 'vm' && verdict.have !== IMAGES_ONLY_LABEL)
        return {
          text: 'let a worker run virtual machines; it tells what it lacks:',
          how: 'mesh-node guess-env --vm',
        }
      // Do not suggest dropping the image: that would change the job itself.
      if (verdict.want.includes('image')) return undefined
      if (verdict.have === IMAGES_ONLY_LABEL)
        return {
          text: 'name an image with programs of that system in needs.image',
          how: 'mesh image ls',
        }
      return {
        text: 'set sealed = false, if the build need not be hermetic',
        how: placeOf(step, 'sealed'),
      }
    default: {
      // A node gets tags only from its certificate.
      if (requirement.startsWith('feature tag:')) {
        const tag = requirement.slice('feature tag:'.length)
        return tag.endsWith('+')
          ? {
              text: 'add a machine that [trust] builders trusts:',
              how: `${ADD_MACHINE.how} --tag TAG`,
            }
          : { text: `add a machine with the tag ${tag}:`, how: `${ADD_MACHINE.how} --tag ${tag}` }
      }
      const extension = extensionInRequirement(requirement)
      if (extension !== undefined)
        return {
          text: `the job requires the extension "${extension}": upgrade mesh-node on a worker, or allow its sandbox if it has none`,
          how: 'mesh nodes',
        }
      if (requirement.startsWith('tool '))
        return {
          text: `install ${requirement.slice('tool '.length)} on such a node, or do without it`,
          how: placeOf(step, 'tools'),
        }
      return requirement.startsWith('feature ')
        ? {
            text: `do without needs.features "${requirement.slice('feature '.length)}"`,
            how: placeOf(step, 'features'),
          }
        : undefined
    }
  }
}

/** Returns the `file:line` of the given field, falling back to that of the derivation. */
function placeOf(step: Step, what: keyof NonNullable<Step['derivation']['lines']>): string {
  const { where = '', lines } = step.derivation
  const file = where.replace(/:\d+:\d+$/, '')
  const line = lines?.[what] ?? /:(\d+):\d+$/.exec(where)?.[1]
  return line === undefined ? where : `${file}:${line}`
}

const ADD_MACHINE: Fix = { text: 'add a machine:', how: 'mesh token create' }

/** Suggests fixes for unavailable nodes. */
function awayFixes(names: (...states: readonly string[]) => string[]): Fix[] {
  const full = names('full')
  const off = names('lost', 'sleeping', 'broken', 'waking')
  const drained = names('draining', 'drained')
  const quarantined = names('quarantined')
  return [
    ...(off.length > 0
      ? [{ text: `start ${off.length === 1 ? '' : 'one of '}${formatTruncatedList(off)}`, how: '' }]
      : []),
    ...(full.length > 0
      ? [
          {
            text: `see what fills ${formatTruncatedList(full)}, on that machine`,
            how: 'mesh du',
          },
        ]
      : []),
    ...undrainFixes([...drained, ...quarantined]),
  ]
}

const undrainFixes = (names: readonly string[]): Fix[] =>
  names.slice(0, 1).map((name) => ({
    text: names.length === 1 ? `let ${name} take jobs again` : 'let one of them take jobs again',
    how: `mesh undrain ${name}`,
  }))

const releaseTarget = (step: Step): string =>
  step.hold === undefined ? step.request.wire.id : step.id

/** Suggests running `mesh why` on the first unfinished dependency. */
function inputFixes(step: Step): Fix[] {
  const open = step.dependencies.find(({ phase }) => phase === 'open' || phase === 'blocked')
  return open === undefined
    ? []
    : [{ text: `see what ${open.derivation.name} waits for`, how: `mesh why ${open.id}` }]
}

export const fixText = ({ text, how }: Fix): string =>
  how === '' ? text : `${text.replace(/:$/, '')}: ${how}`
