/** Compares the requirement of a job with a node. Granting and explaining use the same list of checks, so they cannot disagree. */
import { extensionInFeature } from '../../wire/jobs/job-extensions.ts'
import { formatSize } from '../../base/units.ts'
import {
  toolDigestWithFallback,
  toolDigestOf,
  type Environment,
  type Userland,
} from '../../wire/jobs/environment.ts'
import {
  VM_SUPPORT_PROPERTY,
  vmPropertyNameOf,
  type MachineFact,
} from '../../wire/machines/machine-fact.ts'
import { hasFeature, isEmulated, hasStrongerIsolation, strongestIsolationOf } from './isolation.ts'
import {
  matchesEnvironment,
  hasRequiredVmKernel,
  matchesIsolation,
  matchesSystem,
  requiredIsolationText,
} from './job-places.ts'
import { OWN_USER_ONLY_LABEL, sandboxHints } from './sandbox-hints.ts'
import type { Job } from '../state/model.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import type { Requirement } from '../state/requirement.ts'
import { satisfiesUserland, lacksProgram } from './userlands.ts'
import { programNameOf } from '../../wire/jobs/tool-search.ts'

const NOT_PROBED = 'not probed yet'
/** The isolation shown for a node that supports the system only in images. */
export const IMAGES_ONLY_LABEL = 'only images'
/** The isolation shown for a node that runs jobs only in virtual machines. */
export const VM_ONLY_LABEL = 'only vm'

const EXHAUSTED = { cpus: 'overloaded', memory: 'memory full' } as const

/** The result of one check, with the observed value. */
export interface MatchCheckResult {
  readonly requirement: string
  readonly want: string
  readonly have: string
  readonly ok: boolean
  /** Whether a failure of this check cannot be resolved by waiting. */
  readonly permanent: boolean
}

/**
 * Chooses the node's environment for a job. Prefers, in order: having all required features and programs, a userland
 * compatible with the job's requests, no emulation, and the strongest isolation.
 */
export function environmentFor(
  requirement: Requirement,
  node: Pick<NodeEntry, 'environments'>,
): Environment | undefined {
  let best: Environment | undefined
  for (const environment of node.environments)
    if (
      matchesEnvironment(requirement, environment) &&
      (best === undefined || isPreferred(requirement, environment, best))
    )
      best = environment
  return best
}

function isPreferred(requirement: Requirement, a: Environment, b: Environment): boolean {
  const byFeatures = Number(hasAll(requirement, a)) - Number(hasAll(requirement, b))
  const byUserland = Number(mayBind(requirement, a)) - Number(mayBind(requirement, b))
  const byMachine = Number(isEmulated(b)) - Number(isEmulated(a))
  const order = byFeatures || byUserland || byMachine
  return order === 0 ? hasStrongerIsolation(a, b) : order > 0
}

const hasAll = ({ features, programs }: Requirement, environment: Environment): boolean =>
  features.every((feature) => hasFeature(environment, feature)) &&
  (environment.isolation === 'image' || !lacksProgram(programs, environment))

function mayBind(requirement: Requirement, environment: Environment): boolean {
  const bound = bindingFor(requirement, environment)
  return bound === undefined || satisfiesUserland(bound, environment) !== false
}

/** Returns the userland that the job is bound to in this environment; undefined for fetches and images. */
function bindingFor(
  { isFetch, bindings }: Requirement,
  { isolation, system }: Environment,
): Userland | undefined {
  return isFetch || isolation === 'image' ? undefined : bindings.get(system)
}

/**
 * Runs all checks of a job against a node. The job can start now if all pass, and may start later if no failure is
 * permanent. `obstacle` says why the node cannot fetch an input.
 */
export function runMatchChecks(
  requirement: Requirement,
  node: NodeEntry,
  job?: Job,
  obstacle?: string,
): MatchCheckResult[] {
  const verdicts: MatchCheckResult[] = []
  checkAll(
    requirement,
    node,
    (name, ok, permanent, want, have) => {
      verdicts.push({ requirement: name, want: want(), have: have(), ok, permanent })
    },
    job,
    obstacle,
  )
  return verdicts
}

/** Whether `accepts` returns true for every check. Builds no message strings. */
function passes(
  requirement: Requirement,
  node: NodeEntry,
  accepts: (name: string, ok: boolean, permanent: boolean) => boolean,
): boolean {
  let isPassed = true
  checkAll(requirement, node, (name, ok, permanent) => {
    isPassed &&= accepts(name, ok, permanent)
  })
  return isPassed
}

function checkAll(
  requirement: Requirement,
  node: NodeEntry,
  check: Check,
  job?: Job,
  obstacle?: string,
): void {
  checkEnvironments(requirement, node.environments, check, node.facts)
  checkRoom(requirement, node, check)
  checkJob(node, check, job, obstacle)
  checkState(node, check)
}

function checkRoom(requirement: Requirement, node: NodeEntry, check: Check): void {
  const free = freeCapacityOf(node)
  const whole = wholeOf(node)
  checkAmount(
    check,
    'cpus',
    requirement.cpusMin,
    { capacity: node.capacity.cpus, whole: whole.cpus, free: free.cpus, policy: node.policy?.name },
    String,
  )
  const exhausted = node.load?.exhausted
  if (exhausted !== undefined)
    check(
      'load',
      false,
      false,
      () => 'not full',
      () => EXHAUSTED[exhausted],
    )
  if (requirement.memoryBytes > 0)
    checkAmount(
      check,
      'memory',
      requirement.memoryBytes,
      {
        capacity: node.capacity.memoryBytes,
        whole: whole.memoryBytes,
        free: free.memoryBytes,
        policy: node.policy?.name,
      },
      formatSize,
    )
  if (requirement.diskBytes > 0)
    checkAmount(
      check,
      'disk',
      requirement.diskBytes,
      {
        capacity: node.capacity.diskBytes,
        whole: node.capacity.diskBytes,
        free: free.diskBytes,
      },
      formatSize,
    )
}

function checkJob(node: NodeEntry, check: Check, job?: Job, obstacle?: string): void {
  if (job !== undefined && job.avoid.has(node.peerId))
    check('not failed here', false, false, yes, () => 'it failed here before')
  const refusal = job?.refusedBy.get(node.peerId)
  if (refusal !== undefined) check('not refused here', false, false, yes, () => refusal.reason)
  if (obstacle !== undefined)
    check(
      'inputs',
      false,
      false,
      () => 'within reach',
      () => obstacle,
    )
}

function checkState(node: NodeEntry, check: Check): void {
  // A reconnected node gets no leases until it has sent a fresh report.
  const isTold = !node.connected || node.ackSeq > 0
  check(
    'state',
    isTold && node.state === 'ready',
    false,
    () => 'ready',
    () =>
      !isTold
        ? 'just connected'
        : node.state === 'full' && node.note !== ''
          ? `full: ${node.note}`
          : node.state,
  )
}

/** Receives the result of one check. The texts are lazy because most callers need only `ok`. */
type Check = (
  requirement: string,
  ok: boolean,
  permanent: boolean,
  want: () => string,
  have: () => string,
) => void

const yes = (): string => 'yes'

/** Runs the checks that depend only on a node's environments. */
function checkEnvironments(
  requirement: Requirement,
  environments: readonly Environment[],
  check: Check,
  facts: readonly MachineFact[] = [],
): void {
  const serving = environments.filter((environment) => matchesSystem(requirement, environment))
  check(
    'system',
    serving.length > 0,
    true,
    () => requirement.hosts.join(' or '),
    () => [...new Set(environments.map(({ system }) => system))].join(', ') || 'none',
  )
  const environment = environmentFor(requirement, { environments })
  const near = serving.length > 0 ? serving : environments
  const walls = requiredIsolationText(requirement, near)
  const fitting = near.filter((one) => matchesIsolation(requirement, one))
  const isWalled = fitting.length > 0
  // Emulated systems run only in images, so even a job with no isolation requirement can fail this check.
  if (walls !== undefined || (!isWalled && near.length > 0))
    check(
      'isolation',
      isWalled,
      true,
      () => walls ?? 'host',
      () => (isWalled ? strongestIsolationOf(fitting) : wallsOf(requirement, near, facts)),
    )
  if (isWalled && !fitting.some((one) => hasRequiredVmKernel(requirement, one)))
    check(
      'kernel',
      false,
      true,
      () => "of the node's own",
      () => (requirement.vm === 'own' ? 'none' : 'another'),
    )
  for (const feature of requirement.features) {
    const ok = environment !== undefined && hasFeature(environment, feature)
    check(`feature ${feature}`, ok, true, yes, () => (ok ? 'yes' : 'no'))
  }
  if (environment !== undefined) checkUserland(requirement, environment, check)
}

/** Describes the isolation that a node offers when it lacks the required one. */
function wallsOf(
  requirement: Requirement,
  environments: readonly Environment[],
  facts: readonly MachineFact[],
): string {
  const isVm = requirement.vm !== undefined
  const unsandboxed = environments.find(({ onlyFor }) => onlyFor !== undefined)
  if (unsandboxed && matchesIsolation(requirement, { ...unsandboxed, onlyFor: undefined }))
    return OWN_USER_ONLY_LABEL
  const alike = environments.filter(({ vm }) => (vm !== undefined) === isVm)
  if (alike.length > 0)
    return alike.every(({ isolation }) => isolation === 'image')
      ? IMAGES_ONLY_LABEL
      : strongestIsolationOf(alike)
  if (!isVm) return VM_ONLY_LABEL
  const names = [...requirement.hosts.map(vmPropertyNameOf), VM_SUPPORT_PROPERTY]
  const why = names.flatMap((name) => facts.find((fact) => fact.name === name) ?? []).at(0)?.how
  return `no vm: ${why ?? 'the node has not said why'}`
}

function checkUserland(requirement: Requirement, environment: Environment, check: Check): void {
  // Builds in an image do not use the host's userland.
  if (environment.isolation === 'image') return
  const { tools, programs } = requirement
  for (const tool of programs.length === 0 ? tools : new Set([...tools, ...programs])) {
    const digest = toolDigestWithFallback(environment, tool)
    // A missing undeclared tool is not an error: it may be an input, or be elsewhere in the sandbox.
    const isNeeded = programs.includes(tool)
    const isLacking = isNeeded && digest === null
    const ok = digest !== undefined && !isLacking
    // A program found through a custom PATH is also listed under its plain name; skip that duplicate once probed.
    if (ok && !isNeeded && tools.some((other) => other !== tool && programNameOf(other) === tool))
      continue
    check(
      `tool ${programNameOf(tool)}`,
      ok,
      isLacking,
      () => (isNeeded ? 'yes' : 'known'),
      () => (digest === undefined ? NOT_PROBED : digest === null ? 'missing' : 'yes'),
    )
  }
  const bound = bindingFor(requirement, environment)
  if (bound === undefined) return
  const same = satisfiesUserland(bound, environment)
  const differing = (): string =>
    Object.keys(bound.tools).find(
      (tool) =>
        toolDigestOf(environment, tool) !== undefined &&
        toolDigestOf(environment, tool) !== bound.tools[tool],
    ) ?? 'os, libc or compiler'
  check(
    'userland',
    same === true,
    same === false,
    () => `the one of the request (${bound.base.slice(0, 8)})`,
    () =>
      same === true
        ? 'the same'
        : same === undefined
          ? 'not probed yet'
          : `another (${programNameOf(differing())} differs)`,
  )
}

interface Amount {
  readonly capacity: number
  /** The machine's total amount of the resource, before policy limits. */
  readonly whole: number
  readonly free: number
  /** Why `capacity` is less than `whole`. */
  readonly policy?: string | undefined
}

function checkAmount(
  check: Check,
  name: string,
  want: number,
  { capacity, whole, free, policy }: Amount,
  format: (amount: number) => string,
): void {
  const permanent = whole < want
  const have = (): string =>
    permanent
      ? `${format(whole)} in all`
      : `${format(free)} of ${format(capacity)} free${capacity < whole ? `, ${format(whole)} in all (${policy})` : ''}`
  check(name, free >= want, permanent, () => `>= ${format(want)}`, have)
}

/** Returns the machine's resources without temporary policy limits. `disabled` is treated as permanent. */
function wholeOf({ capacity, policy }: NodeEntry): { cpus: number; memoryBytes: number } {
  if (policy === undefined || policy.name === 'disabled') return capacity
  return {
    cpus: Math.max(capacity.cpus, policy.of),
    memoryBytes: Math.max(capacity.memoryBytes, policy.wholeMemoryBytes),
  }
}

export function freeCapacityOf(node: NodeEntry): {
  cpus: number
  memoryBytes: number
  diskBytes: number
} {
  return {
    cpus: node.capacity.cpus - node.allocated.cpus,
    memoryBytes: freeMemoryOf(node),
    diskBytes: node.capacity.diskBytes - node.allocated.diskBytes,
  }
}

/** Builds that use more than they reserved can fill the memory, but a job that needs none still fits. */
function freeMemoryOf({ capacity, allocated, load }: NodeEntry): number {
  const unreserved = capacity.memoryBytes - allocated.memoryBytes
  return Math.max(Math.min(0, unreserved), unreserved - (load?.unreservedBytes ?? 0))
}

/** Returns the node's free capacity, excluding CPUs reserved for running jobs. */
export function capacityForWaitingJobs(node: NodeEntry): ReturnType<typeof freeCapacityOf> {
  const free = freeCapacityOf(node)
  free.cpus -= node.keptCpus
  return free
}

/** Whether the job can start on the node now, ignoring its earlier failures there. */
export function canStart(requirement: Requirement, node: NodeEntry): boolean {
  return hasCapacityNow(requirement, node) && environmentsMatchNow(requirement, node.environments)
}

/** Checks free capacity and node state: the part of `canStart` that changes with each grant. */
export function hasCapacityNow(requirement: Requirement, node: NodeEntry): boolean {
  if (node.state !== 'ready' || node.capacity.cpus - node.allocated.cpus < requirement.cpusMin)
    return false
  let isPassed = true
  const check: Check = (_name, ok) => {
    isPassed &&= ok
  }
  checkRoom(requirement, node, check)
  checkState(node, check)
  return isPassed
}

/** Checks the environments: the part of `canStart` that can be cached until they change. */
export function environmentsMatchNow(
  requirement: Requirement,
  environments: readonly Environment[],
): boolean {
  let isPassed = true
  checkEnvironments(requirement, environments, (_name, ok) => {
    isPassed &&= ok
  })
  return isPassed
}

/** Whether the node matches now, or may match once it is online, free or probed. */
export function mayEverStart(requirement: Requirement, node: NodeEntry): boolean {
  return choicesOf(node).some((environments) =>
    passes(requirement, { ...node, environments }, (_name, ok, permanent) => ok || !permanent),
  )
}

/** How well a node's environments match a requirement, regardless of free capacity and state. */
export interface EnvironmentFit {
  /** Whether no environment check fails permanently. */
  readonly isPossible: boolean
  /** Whether all environment checks pass now. */
  readonly isNow: boolean
  /** Whether the job would run in an emulated environment. */
  readonly isEmulated: boolean
}

export function environmentFitOf(requirement: Requirement, node: NodeEntry): EnvironmentFit {
  const fits = choicesOf(node).map((environments): EnvironmentFit => {
    let isPossible = true
    let isNow = true
    checkEnvironments(requirement, environments, (_name, ok, permanent) => {
      isPossible &&= ok || !permanent
      isNow &&= ok
    })
    const environment = environmentFor(requirement, { environments })
    return { isPossible, isNow, isEmulated: environment !== undefined && isEmulated(environment) }
  })
  return {
    isPossible: fits.some(({ isPossible }) => isPossible),
    isNow: fits.some(({ isNow }) => isNow),
    isEmulated: fits.every((fit) => fit.isEmulated),
  }
}

/** Returns the environment sets to check separately: one for a worker, and one per environment for a relay. */
function choicesOf({ bundle, environments }: NodeEntry): readonly (readonly Environment[])[] {
  if (bundle === undefined || environments.length === 0) return [environments]
  return environments.map((environment) => [environment])
}

/** Describes the permanent mismatches of the closest node. Call only if no node matches. */
export function describeNodeMismatch(
  requirement: Requirement,
  nodes: readonly NodeEntry[],
): { readonly text: string; readonly lacks: readonly string[]; readonly hints: readonly string[] } {
  let best: { node: NodeEntry; failing: readonly MatchCheckResult[] } | undefined
  for (const node of nodes) {
    if (node.environments.length === 0) continue
    const failing = runMatchChecks(requirement, node).filter(
      // An offline node cannot be probed, so treat its unprobed programs as missing.
      ({ ok, permanent, have }) => !ok && (permanent || (!node.connected && have === NOT_PROBED)),
    )
    if (best === undefined || failing.length < best.failing.length) best = { node, failing }
  }
  if (best === undefined) return { text: nobodyBuilds(nodes), lacks: [], hints: [] }
  const values = best.failing.map(({ requirement: name, want, have }) => {
    const extension = extensionInRequirement(name)
    if (extension !== undefined)
      return `its version or its sandbox lacks the job's extension "${extension}"`
    if (want === 'yes') return `${name} ${have === 'no' ? 'missing' : have}`
    if (have === OWN_USER_ONLY_LABEL)
      return 'it has no sandbox, and so runs only the jobs of its own user'
    if (name === 'isolation' && have === 'host') return 'it has no sandbox'
    return `${name} ${want} asked, ${have}`
  })
  const isolation = best.failing.find((verdict) => verdict.requirement === 'isolation')
  return {
    text: `no node matches; closest is ${best.node.record.name}: ${values.join('; ')}`,
    lacks: best.failing.map((verdict) => verdict.requirement),
    hints: [
      ...(isolation === undefined ? [] : sandboxHints(best.node, isolation)),
      ...best.failing.flatMap(({ requirement: name }) => tagHints(name)),
    ],
  }
}

/** The tag of trusted builders ends with a plus, and no machine is given it by name. */
function tagHints(requirement: string): string[] {
  const tag = /^feature tag:(.*[^+])$/.exec(requirement)?.[1]
  if (tag === undefined) return []
  return [
    `a worker gets the tag when it joins: mesh token create --tag ${tag}`,
    `the root's own worker gets it by mesh-node --root-tag ${tag}`,
  ]
}

function nobodyBuilds(nodes: readonly NodeEntry[]): string {
  const worker = nodes.find(
    ({ connected, record, note }) => connected && note !== '' && record.roles.includes('worker'),
  )
  const why =
    worker === undefined
      ? 'no worker has joined yet, or all have left'
      : `${worker.record.name}: ${worker.note}`
  return `no node of the mesh builds anything: ${why}`
}

/** Whether the node passes every check except the one named `what`. */
export function passesAllChecksExcept(
  what: string | undefined,
  requirement: Requirement,
  node: NodeEntry,
): boolean {
  return passes(requirement, node, (name, ok) => ok || name === what)
}

/** Returns the extension that a verdict's requirement asks for, if it asks for one. */
export const extensionInRequirement = (requirement: string): string | undefined =>
  extensionInFeature(requirement.replace(/^feature /, ''))
