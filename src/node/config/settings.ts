/**
 * The schema of the configuration file, with defaults and descriptions. setting-table.ts maps flags and environment
 * variables to these settings.
 */
import { isIPv4 } from 'node:net'
import { isAbsolute } from 'node:path'
import * as z from 'zod'
import { parseDuration, parseSize } from '../../base/units.ts'
import { ROLES, Role } from '../../wire/trust/roles.ts'
import { Feature, NodeName, PeerId } from '../../wire/core/names.ts'
import { AnySystem, KNOWN_SYSTEMS, SYSTEM_FORMAT_HINT } from '../../wire/core/systems.ts'
import {
  isHttpUrl,
  isOrigin,
  isPath,
  parseDialAddress,
  isLoopback,
  parseHostPort,
  parseListenAddress,
  parsePercent,
  PATH_FORMAT_HINT,
  expandBarePort,
} from './config-values.ts'
import { BucketSettings } from './bucket-settings.ts'
import { EndpointSettings } from './endpoint-settings.ts'
import { HaSettings } from './ha-settings.ts'
import { DeclaredImages } from './image-settings.ts'
import { WorkstationSettings, PolicyName, PolicyWindowSettings } from './policy-settings.ts'
import { RegistrySettings } from './registry-settings.ts'
import { ShareSettings } from './share-settings.ts'
import { TrustSettings } from './trust-settings.ts'

const LOG_LEVELS = ['fatal', 'error', 'warn', 'info', 'debug', 'trace'] as const

const ADDRESSES_MAX = 16
const ALLOWED_PEERS_MAX = 10_000
const CPUS_MAX = 4096
const CHECKS_MAX = 8
const FACT_PROGRAMS_MAX = 8
const VM_KERNELS_MAX = 8
const IGNORED_PATHS_MAX = 64
const FEATURES_MAX = 32
const SYSTEMS_MAX = 16
/** The longest delay of a timer: 2^31 - 1 ms, 24 days. */
const DRAIN_MS_MAX = 2 ** 31 - 1
const KEEP_MS_MAX = 365 * 24 * 3600 * 1000

const written = (isRight: (value: string) => boolean, form: string) =>
  z.string(`expected ${form}`).max(4096).refine(isRight, `expected ${form}`)

/** Schema for an address. A bare port is expanded to loopback here, so that it is also displayed that way. */
const address = (isRight: (value: string) => boolean, form: string) =>
  z
    .string(`expected ${form}`)
    .max(4096)
    .overwrite(expandBarePort)
    .refine(isRight, `expected ${form}`)

const isBootAddress = (text: string): boolean => {
  const { host = text } = parseHostPort(text) ?? {}
  return isIPv4(host) && host !== '0.0.0.0' && !isLoopback(host)
}

/** Rejects paths under `/build`, where a build sees its own directory instead of the host's files. */
const isCheckPath = (path: string): boolean =>
  isAbsolute(path) && !path.includes('\0') && !/^\/build(?:\/|$)/.test(path)

/** The configuration file; flags and environment variables set the same values. */
export const Settings = z.strictObject({
  node: z
    .strictObject({
      data: written(isPath, PATH_FORMAT_HINT).optional().describe('data directory of this node'),
      name: NodeName.optional().describe('name of this node in the mesh (default: host name)'),
      roles: z
        .array(Role)
        .min(1)
        .max(ROLES.length)
        .optional()
        .describe(
          `any of ${ROLES.join(',')} (default: those of its certificate; else root,worker,store, with a parent worker,store)`,
        ),
      listen: z
        .array(
          address(
            (text) => text === 'none' || parseListenAddress(text) !== undefined,
            '"none" or HOST:PORT such as ":7421" (all addresses) or "[fd00::7]:7421", or a multiaddr such as "/ip4/127.0.0.1/tcp/7421"',
          ),
        )
        .max(ADDRESSES_MAX)
        .refine((list) => list.length <= 1 || !list.includes('none'), '"none" stands alone')
        .default(['/ip4/127.0.0.1/tcp/7421'])
        .describe(
          'listen address for other nodes, or none; :7421 on a build machine that has joined',
        ),
      parents: z
        .array(
          address(
            (text) => parseDialAddress(text) !== undefined,
            'HOST:PORT such as "root.lan:7421" or "[fd00::7]:7421", or a multiaddr such as "/ip4/10.0.0.7/tcp/7421/p2p/12D3KooW…"',
          ),
        )
        .max(ADDRESSES_MAX)
        .default([])
        .describe('address of the node that gives work to this one'),
      allow: z
        .array(
          written(
            (text) => text === 'any' || PeerId.safeParse(text).success,
            '"any" or a peer id, which begins with 12D3KooW',
          ),
        )
        .max(ALLOWED_PEERS_MAX)
        .optional()
        .describe('peer to admit without a certificate, or any'),
      'join-token-file': written(isPath, PATH_FORMAT_HINT)
        .optional()
        .describe('file with a join token for the first start'),
      'shared-socket': written(
        (path) => isAbsolute(path) && !path.includes('\0'),
        'an absolute path',
      )
        .optional()
        .describe('socket for users in the group of its directory'),
    })
    .prefault({}),
  worker: z
    .strictObject({
      cpus: z
        .union([z.int().min(1).max(CPUS_MAX), z.literal('auto')], {
          error: `expected a whole number from 1 to ${CPUS_MAX}, or "auto"`,
        })
        .default('auto')
        .describe('CPUs for builds (default: auto, all)'),
      memory: written(
        (text) => text === 'auto' || (parseSize(text) ?? 0) > 0,
        'a size such as "8 GiB", or "auto"',
      )
        .default('auto')
        .describe('memory for builds, as "8 GiB" (default: auto, all)'),
      isolation: z
        .enum(['auto', 'host', 'vm'])
        .default('auto')
        .describe('auto: strongest sandbox; host: none; vm: only jobs in VMs'),
      vm: z
        .boolean('expected true or false')
        .default(false)
        .describe('also take jobs in virtual machines (QEMU)'),
      'vm-kernels': z
        .array(written((path) => isAbsolute(path) && !path.includes('\0'), 'an absolute path'))
        .max(VM_KERNELS_MAX)
        .default([])
        .describe('directory with boot/ and lib/modules/ (default: /)'),
      checks: z
        .array(written(isCheckPath, 'an absolute path, not below /build'))
        .max(CHECKS_MAX)
        .default([])
        .describe('program that may refuse a job before it begins'),
      facts: z
        .array(written(isCheckPath, 'an absolute path, not below /build'))
        .max(FACT_PROGRAMS_MAX)
        .default([])
        .describe('program that prints NAME=VALUE or feature NAME'),
      'ignore-changes': z
        .array(written(isCheckPath, 'an absolute path, not below /build'))
        .max(IGNORED_PATHS_MAX)
        .default([])
        .describe('path in /usr whose changes leave cached results valid'),
      features: z
        .array(
          written(
            (text) => Feature.safeParse(text.replace(/^-/, '')).success && !text.includes(':'),
            'a name of a-z 0-9 _ . + -, or one after "-" that is not to be offered',
          ),
        )
        .max(FEATURES_MAX)
        .default([])
        .describe('name that derivations may require, or -NAME'),
      systems: z
        .array(AnySystem)
        .min(1)
        .max(SYSTEMS_MAX)
        // An unknown system among known ones only causes a notice; a node with unknown systems alone would never get a
        // job.
        .refine(
          (systems) => systems.some((system) => KNOWN_SYSTEMS.includes(system)),
          `expected ${SYSTEM_FORMAT_HINT}`,
        )
        .optional()
        .describe('system to build for (default: all that run here)'),
      policy: PolicyName,
      'machine-root': written(
        (path) => isAbsolute(path) && !path.includes('\0'),
        'an absolute path',
      )
        .default('/')
        .describe("where a container mounts the host's /proc, /sys, /run and /dev"),
      owner: WorkstationSettings.prefault({}),
      window: PolicyWindowSettings,
      image: DeclaredImages,
    })
    .prefault({}),
  store: z
    .strictObject({
      mirrors: z
        .array(written(isHttpUrl, 'an http or https URL'))
        .max(ADDRESSES_MAX)
        .default([])
        .describe('base URL of an HTTP source of blobs'),
      quota: written(
        (text) => text === 'none' || (parseSize(text) ?? 0) > 0,
        'a size such as "200 GiB", or "none"',
      )
        .default('none')
        .describe('maximum size of the store (default: none)'),
      free: written(
        (text) => text === 'auto' || parseSize(text) !== undefined || (parsePercent(text) ?? 1) < 1,
        'a size such as "20 GiB", a part of the disk such as "20%", or "auto"',
      )
        .default('auto')
        .describe('disk space to keep free (default: auto, 5 % or 10 GiB)'),
      'keep-logs': written(
        (text) => (parseDuration(text) ?? 0) > 0 && (parseDuration(text) ?? 0) <= KEEP_MS_MAX,
        'a duration up to 365d such as "14d"',
      )
        .default('14d')
        .describe('retention time of logs and kept build directories'),
      'keep-logs-size': written(
        (text) => text === 'auto' || (parseSize(text) ?? 0) > 0,
        'a size such as "10 GiB", or "auto"',
      )
        .default('auto')
        .describe('their maximum total size (default: auto, up to 10 GiB)'),
    })
    .prefault({}),
  bucket: BucketSettings.prefault({}),
  nix: z
    .strictObject({
      upstreams: z
        .array(written(isHttpUrl, 'an http or https URL'))
        .max(ADDRESSES_MAX)
        .default([])
        .describe('upstream binary cache of Nix or Guix'),
      keys: z
        .array(
          written(
            (text) => /^(?:[^:\s]+:[\w+/]{43}=|[0-9A-Fa-f]{64})$/.test(text),
            'a public key of Nix such as "cache.example-1:…=", or the 64 hex digits of one of Guix',
          ),
        )
        .max(ADDRESSES_MAX)
        .default([])
        .describe("public key of such a cache; the public caches' keys are built in"),
      'strict-upstreams': z
        .boolean('expected true or false')
        .default(false)
        .describe('give Nix and Guix an error, not a miss, if such a cache fails'),
      'secret-key-file': written(isPath, PATH_FORMAT_HINT)
        .optional()
        .describe('secret key of Nix to sign objects with, for all nodes that have it'),
    })
    .prefault({}),
  registries: RegistrySettings.prefault({}),
  audit: z
    .strictObject({
      share: written(
        (text) => parsePercent(text) !== undefined,
        'a percentage from 0% to 100% such as "5%"',
      )
        .default('0%')
        .describe('share of finished jobs that idle nodes rebuild to compare the results'),
    })
    .prefault({}),
  shares: ShareSettings.prefault({}),
  trust: TrustSettings.prefault({}),
  http: z
    .strictObject({
      listen: address(
        (text) => text === 'none' || parseHostPort(text) !== undefined,
        '"none" or HOST:PORT such as ":7420" (all addresses), "127.0.0.1:7420" or "[::1]:0"',
      )
        .default('127.0.0.1:7420')
        .describe(
          'listen address for HTTP and HTTPS, or none; :7420 on a build machine that has joined',
        ),
      open: z
        .boolean('expected true or false')
        .default(false)
        .describe('allow unauthenticated blob reads at that address'),
      url: written(
        isOrigin,
        'an http or https URL without a path such as "https://mesh.example": the dashboard needs a host name of its own',
      )
        .optional()
        .describe('URL of this port behind a proxy or load balancer'),
    })
    .prefault({}),
  endpoint: EndpointSettings.prefault({}),
  ha: HaSettings.prefault({}),
  boot: z
    .strictObject({
      listen: written(isBootAddress, 'an IPv4 address of this machine, such as "10.0.0.1"')
        .optional()
        .describe('serve network boot (PXE) on this address'),
      loaders: written(isPath, PATH_FORMAT_HINT)
        .default('/usr/lib/ipxe')
        .describe('directory with iPXE, for network cards without it'),
    })
    .prefault({}),
  log: z
    .strictObject({
      level: z.enum(LOG_LEVELS).default('info').describe(LOG_LEVELS.join(', ')),
      format: z
        .enum(['auto', 'json', 'pretty'])
        .default('auto')
        .describe('json, pretty, or auto: pretty on a terminal'),
    })
    .prefault({}),
  traces: z
    .strictObject({
      otlp: written(isHttpUrl, 'an http or https URL')
        .optional()
        .describe('OpenTelemetry collector that receives a trace of each request'),
    })
    .prefault({}),
  shutdown: z
    .strictObject({
      deadline: written(
        (text) => (parseDuration(text) ?? Infinity) <= DRAIN_MS_MAX,
        'a duration up to 24d such as "30s"',
      )
        .default('30s')
        .describe('how long builds and the hand-over may take after SIGTERM'),
    })
    .prefault({}),
})
export type Settings = z.infer<typeof Settings>

export function configSchema(): z.core.JSONSchema.JSONSchema {
  return z.toJSONSchema(Settings, { io: 'input' })
}
