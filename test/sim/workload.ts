/** Generates random machines, graphs and requests. Requests differ as in practice: by sources, needs and limits. */
import type { Action } from '../../src/wire/jobs/action.ts'
import { dependenciesOf, type Derivation, type RunLimits } from '../../src/wire/jobs/derivation.ts'
import type { Environment } from '../../src/wire/jobs/environment.ts'
import type { RequestWire } from '../../src/wire/work/journal-records.ts'
import {
  derivation,
  environment,
  GIB,
  requestId,
  requestWire,
  type EnvironmentOptions,
} from '../scheduler/samples.ts'
import type { Dice } from './dice.ts'
import { SIM_WALL_MS } from './sim-clock.ts'

/**
 * A derivation's second argument says how its build behaves. ok: outputs depend on the action. constant: fixed outputs.
 * random: different outputs each time. broken: occasional infrastructure failures. slow: exceeds short timeouts.
 */
const BEHAVIOURS = ['ok', 'constant', 'random', 'fail', 'broken', 'slow'] as const
export type Behaviour = (typeof BEHAVIOURS)[number]
export const SLOW_MS = 9_000

export const behaviourOf = ({ argv }: Pick<Action, 'argv'>): Behaviour =>
  BEHAVIOURS.find((behaviour) => behaviour === argv[2]) ?? 'ok'

interface Machine {
  readonly name: string
  readonly cpus: number
  readonly memoryBytes: number
  /** The environment with all tools. The worker reports only tools that have been probed. */
  readonly environment: Environment
  readonly isStore: boolean
  /** Whether the machine can really be dialed; `saysOpen` is what it advertises. */
  readonly isOpen: boolean
  readonly saysOpen: boolean
}

const PROFILES: readonly EnvironmentOptions[] = [
  { base: 'a', tools: { flex: '1', m4: '1' } },
  { base: 'a', tools: { flex: '2', m4: '1' } },
  { base: 'b', tools: { flex: '1', m4: null } },
]
const CPUS_MAX = 4
const MEMORY_MAX = 16 * GIB
/** More memory than any machine has. */
const MEMORY_IMPOSSIBLE = 900 * GIB

/**
 * Returns random machines, including one per userland that fits every job. With `isCalm`, userlands differ only in
 * their base, because a differing unused tool could cause a job to be built twice.
 */
export function makeMachines(dice: Dice, count: number, isCalm: boolean): Machine[] {
  const profiles = isCalm ? PROFILES.filter(({ tools }) => tools?.['flex'] === '1') : PROFILES
  return Array.from({ length: count }, (_, at) => {
    const isLarge = at < profiles.length
    const profile = isLarge ? profiles[at] : dice.pick(profiles)
    return {
      name: `n${at}`,
      cpus: isLarge ? CPUS_MAX : dice.between(1, CPUS_MAX),
      memoryBytes: isLarge ? MEMORY_MAX : dice.between(2, 8) * GIB,
      environment: environment(profile),
      // The first machine is a dialable store, so that every blob has a route.
      isStore: at === 0 || dice.chance(0.4),
      isOpen: at === 0 || dice.chance(0.7),
      saysOpen: at === 0 || dice.chance(0.9),
    }
  })
}

/** Returns machines of one userland that can each run every job. */
export function makeEqualMachines(dice: Dice, count: number): Machine[] {
  return makeMachines(dice, count, false).map((machine) => ({
    ...machine,
    cpus: CPUS_MAX,
    memoryBytes: MEMORY_MAX,
    environment: environment(PROFILES[0]),
  }))
}

/** Returns a random environment that some machine will still have at the end of the run. */
export function otherEnvironment(dice: Dice, machineCount: number): Environment {
  return environment(dice.pick(PROFILES.slice(0, machineCount)))
}

export interface Plan {
  readonly wire: RequestWire
  readonly atMs: number
  readonly cancelAtMs: number | undefined
  /** Whether the request needs more than any machine has. */
  readonly isImpossible: boolean
}

interface Template {
  readonly name: string
  readonly after: readonly string[]
  readonly behaviour: Behaviour
  readonly tools: readonly string[]
  readonly cpus: number
  readonly cpusMax: number
  readonly isFetch: boolean
}

export interface WorkloadOptions {
  readonly requestCount: number
  readonly fromMs: number
  readonly toMs: number
  /** Whether to omit cancellations and failures. */
  readonly isCalm: boolean
  /** Whether many derivations are verified on several nodes. */
  readonly isCompared?: boolean
  /** Whether many requests use no-wait or a wait limit of a few seconds. */
  readonly isHasty?: boolean
  readonly convert?: (derivation: Derivation) => Derivation
}

export function makePlans(dice: Dice, options: WorkloadOptions): Plan[] {
  const templates = makeTemplates(dice, options.isCalm)
  return Array.from({ length: options.requestCount }, (_, at) => {
    const wanted = new Set([dice.pick(templates).name, dice.pick(templates.slice(-6)).name])
    const needed = new Set(wanted)
    for (const template of templates.toReversed())
      if (needed.has(template.name)) for (const name of template.after) needed.add(name)
    const members = templates.filter(({ name }) => needed.has(name))
    const changed = dice.chance(0.6) ? dice.pick(members).name : undefined
    const isImpossible = dice.chance(0.06)
    const impossible = isImpossible ? dice.pick(members).name : undefined
    const graph = members.map((template) =>
      makeDerivation(
        dice,
        template,
        template.name === changed ? dice.between(1, 3) : 0,
        template.name === impossible,
        options.isCompared === true && dice.chance(0.4) ? dice.pick([2, 2, 3]) : 1,
      ),
    )
    const atMs = dice.between(options.fromMs, options.toMs)
    return {
      atMs,
      isImpossible,
      cancelAtMs:
        !options.isCalm && dice.chance(0.15) ? atMs + dice.between(10, 15_000) : undefined,
      wire: requestWire(`request-${at}`, options.convert ? graph.map(options.convert) : graph, {
        wanted: [...wanted],
        // Calm runs never abandon a job.
        keepGoing: options.isCalm || dice.chance(0.4),
        noWait: isImpossible ? options.isCalm || dice.chance(0.7) : dice.chance(0.1),
        ...(options.isHasty === true && dice.chance(0.5)
          ? { waitLimitMs: dice.between(1_000, 40_000) }
          : {}),
        priority: dice.pick([50, 50, 50, 80]),
        takesCopy: dice.chance(0.4),
        submittedAtWall: SIM_WALL_MS + atMs,
      }),
    }
  })
}

/** Reports whether the derivation needs more memory than any machine has. */
export const isBeyondAll = ({ needs }: Derivation): boolean =>
  needs.memoryBytes === MEMORY_IMPOSSIBLE

function makeTemplates(dice: Dice, isCalm: boolean): Template[] {
  const templates: Template[] = []
  for (let at = 0; at < 14; at += 1) {
    const after = new Set<string>()
    for (let count = dice.between(0, Math.min(at, 3)); count > 0; count -= 1)
      after.add(dice.pick(templates).name)
    const isFetch = after.size === 0 && dice.chance(0.2)
    const odd: readonly Behaviour[] = isCalm
      ? ['ok', 'constant']
      : ['random', 'fail', 'broken', 'slow', 'random', 'broken']
    const cpus = dice.chance(0.2) ? dice.between(2, CPUS_MAX) : 1
    templates.push({
      name: `d${at}`,
      after: [...after],
      behaviour: isFetch
        ? 'ok'
        : dice.chance(0.75)
          ? dice.pick(['ok', 'ok', 'ok', 'constant'])
          : dice.pick(odd),
      tools: isFetch ? [] : dice.pick([[], [], [], ['flex'], ['m4'], ['flex', 'm4']]),
      cpus,
      cpusMax: dice.between(cpus, CPUS_MAX),
      isFetch,
    })
  }
  return templates
}

function makeDerivation(
  dice: Dice,
  template: Template,
  revision: number,
  isImpossible: boolean,
  verify: number,
): Derivation {
  const { name, after, behaviour, tools, cpus, cpusMax, isFetch } = template
  return derivation(name, {
    after,
    // The arguments are part of the key: what is built, how it behaves, and which revision of its source.
    args: [name, behaviour, String(revision)],
    tools,
    cpus,
    cpusMax,
    memoryBytes: isImpossible ? MEMORY_IMPOSSIBLE : dice.pick([0, 0, 1, 2, 8]) * GIB,
    ...(isFetch ? { urls: [`https://example.org/${name}`] } : { sources: [`source of ${name}`] }),
    run: {
      ...(behaviour === 'slow' ? { timeoutMs: dice.pick([4_000, 20_000]) } : {}),
      ...(verify > 1 ? { verify } : {}),
      ...(isFetch || !dice.chance(0.2) ? {} : makeSecrets(dice)),
    },
  })
}

/** Returns random credential and cache settings, so that requests with the same job key differ in them. */
function makeSecrets(dice: Dice): Pick<RunLimits, 'credentials' | 'cache'> {
  return {
    credentials: dice.pick([['token'], ['token'], ['token', 'key']]),
    ...(dice.chance(0.4) ? { cache: true } : {}),
  }
}

/** Splits a request into overlapping parts, each with one derivation and its dependencies. */
export function partsOf(wire: RequestWire): RequestWire[] {
  const { derivations } = wire.graph
  return derivations.map(({ name }) => {
    const needed = new Set([name])
    for (const one of derivations.toReversed())
      if (needed.has(one.name)) for (const other of dependenciesOf(one)) needed.add(other)
    const graph = {
      ...wire.graph,
      derivations: derivations.filter((one) => needed.has(one.name)),
      wanted: [name],
    }
    return { ...wire, id: requestId(`${wire.id} ${name}`), partOf: wire.id, graph }
  })
}
