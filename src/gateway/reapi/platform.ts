/**
 * Converts platform properties to a derivation's requirements. Unknown properties are rejected with a list of the known
 * ones, since the action would otherwise wait forever for a matching node.
 */
import { MeshError } from '../../base/errors.ts'
import { truncateText } from '../../base/truncate-text.ts'
import { parseSize } from '../../base/units.ts'
import { DEFAULT_NEEDS, type Derivation } from '../../wire/jobs/derivation.ts'
import { Feature } from '../../wire/core/names.ts'
import { normalizeSystemName } from '../../wire/core/systems.ts'
import type { Message } from '../grpc/protobuf.ts'
import * as proto from './fields.ts'
import { INPUT_ROOT_PATH } from './action-script.ts'

type Wanted = Pick<Derivation, 'system' | 'needs' | 'network' | 'env' | 'vm'>
type Rule = (wanted: Wanted, value: string) => Wanted | undefined

const IMAGE = 'container-image'
const KERNEL = 'kernel-image'

const systemRule: Rule = (wanted, value) => {
  const system = normalizeSystemName(ISA[value] ?? value)
  return system === undefined ? undefined : { ...wanted, system }
}
const ISA: Readonly<Record<string, string>> = { 'arm-a64': 'aarch64', 'arm-a32': 'armv7l' }

const cpusRule: Rule = (wanted, value) => {
  const cpus = Math.ceil(Number(value))
  if (!(cpus >= 1 && cpus <= 4096)) return undefined
  return { ...wanted, needs: { ...wanted.needs, cpus: { min: cpus, max: cpus } } }
}

/** Returns a rule that parses a size. `unit` applies to bare numbers, and follows each property's convention. */
const sizeRule =
  (need: 'memoryBytes' | 'diskBytes', unit: 'B' | 'MB'): Rule =>
  (wanted, value) => {
    const size = parseSize(/^[\d.]+$/.test(value) ? `${value}${unit}` : value)
    return size === undefined ? undefined : { ...wanted, needs: { ...wanted.needs, [need]: size } }
  }

const networkRule: Rule = (wanted, value) => {
  if (['off', 'none', 'false', '0'].includes(value)) return { ...wanted, network: false }
  const isOn = ['on', 'standard', 'bridge', 'host', 'external', 'true', '1'].includes(value)
  return isOn ? { ...wanted, network: true } : undefined
}

const featuresRule: Rule = (wanted, value) => {
  const features = value.split(',').map((feature) => feature.trim())
  return features.every((feature) => Feature.safeParse(feature).success)
    ? {
        ...wanted,
        needs: { ...wanted.needs, features: [...wanted.needs.features, ...features] },
      }
    : undefined
}

/** Maps a worker pool property to a required node feature of the same name. */
const poolRule: Rule = (wanted, value) =>
  ['', 'default'].includes(value) ? wanted : featuresRule(wanted, value.toLowerCase())

/** Gives each Bazel cache silo its own cache entries, by setting a variable that only affects the job's key. */
const siloRule: Rule = (wanted, value) => ({
  ...wanted,
  env: value === '' ? {} : { CACHE_SILO_KEY: value },
})

/** Accepts only a false value, for options that mesh never supports. */
const neverRule: Rule = (wanted, value) =>
  ['', 'false', '0'].includes(value.toLowerCase()) ? wanted : undefined

/** Parses the isolation property: a `needs.isolation` value, or BuildBuddy's name for its VMs. */
const isolationRule: Rule = (wanted, value) => {
  if (['vm', 'firecracker'].includes(value)) return { vm: { isRoot: false }, ...wanted }
  return ['', 'namespace', 'image'].includes(value) ? wanted : undefined
}

/** Running as root requires a virtual machine. */
const rootRule: Rule = (wanted, value) =>
  ['true', '1'].includes(value.toLowerCase())
    ? { ...wanted, vm: { isRoot: true } }
    : neverRule(wanted, value)

const inputRootRule: Rule = (wanted, value) => {
  if (['', INPUT_ROOT_PATH].includes(value)) return wanted
  throw new MeshError(
    'MESH0210',
    `the platform property InputRootAbsolutePath is ${shown(value)}, but actions run in ${INPUT_ROOT_PATH}; run this step locally`,
  )
}

const RULES: Readonly<Record<string, Rule>> = {
  OSFamily: (wanted, value) => (value.toLowerCase() === 'linux' ? wanted : undefined),
  ISA: systemRule,
  Arch: systemRule,
  system: systemRule,
  cpus: cpusRule,
  'min-cores': cpusRule,
  'resources:cpu': cpusRule,
  EstimatedCPU: cpusRule,
  memory: sizeRule('memoryBytes', 'B'),
  'resources:memory': sizeRule('memoryBytes', 'MB'),
  EstimatedMemory: sizeRule('memoryBytes', 'B'),
  network: networkRule,
  dockerNetwork: networkRule,
  disk: sizeRule('diskBytes', 'B'),
  EstimatedFreeDiskBytes: sizeRule('diskBytes', 'B'),
  features: featuresRule,
  Pool: poolRule,
  'cache-silo-key': siloRule,
  // The silos of reclient need nothing more: they change the action's digest, which is part of the job's key.
  'cache-silo': (wanted) => wanted,
  'reproxy-version': (wanted) => wanted,
  InputRootAbsolutePath: inputRootRule,
  isolation: isolationRule,
  'workload-isolation-type': isolationRule,
  root: rootRule,
  [KERNEL]: (wanted, value) => isolationRule(wanted, value === '' ? '' : 'vm'),
  dockerPrivileged: neverRule,
  dockerRunAsRoot: neverRule,
  dockerSiblingContainers: neverRule,
  [IMAGE]: (wanted) => wanted,
}

/** Matches properties that ask for persistent workers. They can be ignored: each action also runs in a new process. */
const isReuseHint = (name: string): boolean =>
  name.startsWith('persistentWorker') ||
  ['persistent-workers', 'recycle-runner', 'preserve-workspace', 'clean-workspace-inputs'].includes(
    name,
  )

/** Rewrites settings such as `needs.cpus` in an error message to the names that Remote Execution API clients use. */
export const withPlatformPropertyNames = (message: string): string =>
  message
    .replaceAll(/\bneeds\.(cpus|memory|disk|features)\b/g, 'the platform property $1')
    .replaceAll(/\brun\.timeout\b/g, 'the time limit of the action')

/** The name of the image in which the action is to run. */
export const containerImageOf = (platform: Message | undefined): string | undefined =>
  nameIn(platform, IMAGE)
/** Returns the name of the image that supplies the kernel of the action's VM. */
export const kernelImageOf = (platform: Message | undefined): string | undefined =>
  nameIn(platform, KERNEL)

function nameIn(platform: Message | undefined, key: string): string | undefined {
  const property = platform
    ?.get(proto.PLATFORM.properties)
    .find(
      (one) =>
        one.get(proto.PLATFORM_PROPERTY.name) === key &&
        one.get(proto.PLATFORM_PROPERTY.value) !== '',
    )
  return property?.get(proto.PLATFORM_PROPERTY.value).replace(/^docker:\/\//, '')
}

const shown = (text: string): string => JSON.stringify(truncateText(text, 200))

/** Returns the requirements of a platform. Throws MESH0210 for an unknown property or invalid value. */
export function platformRequirements(platform: Message | undefined, system: string): Wanted {
  let wanted: Wanted = { system, needs: DEFAULT_NEEDS, network: false, env: {} }
  for (const property of platform?.get(proto.PLATFORM.properties) ?? []) {
    const [name, value] = [
      property.get(proto.PLATFORM_PROPERTY.name),
      property.get(proto.PLATFORM_PROPERTY.value),
    ]
    // Chromium's configuration has labels for the worker pools of Google's service.
    if (isReuseHint(name) || name.startsWith('label:')) continue
    const rule = Object.hasOwn(RULES, name) ? RULES[name] : undefined
    const next = rule?.(wanted, value)
    if (next === undefined)
      throw new MeshError(
        'MESH0210',
        rule === undefined
          ? `the platform property ${shown(name)} is not known; known are ${Object.keys(RULES).join(', ')}`
          : `the platform property ${name} cannot be ${shown(value)}`,
      )
    wanted = next
  }
  return wanted
}
