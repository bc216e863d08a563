/**
 * The secrets and mirrors that a user gives to downloads (ADR 66). They travel as variables of the job, which no builder
 * sees and which nodes of every version pass on.
 */
import { MeshError } from '../../base/errors.ts'
import { CredentialName } from '../../wire/core/names.ts'
import { DRV_INPUT_NAME, type Derivation, type Graph } from '../../wire/jobs/derivation.ts'
import type { BlobRef } from '../../wire/core/digest.ts'
import { Attributes } from './attributes.ts'
import { fixedOutput } from './derivation-hash.ts'
import type { NixDerivation } from './derivation-text.ts'
import { isBuiltinDownload } from './download.ts'

const VARIABLES = {
  netrc: 'MESH_NETRC',
  impureEnv: 'MESH_IMPURE_ENV',
  mirrorUrls: 'MESH_MIRROR_URLS',
} as const

export const isDownloadVariable = (name: string): boolean =>
  Object.values<string>(VARIABLES).includes(name)

export interface DownloadSecrets {
  /** The name of a secret in the format of `.netrc`. */
  readonly netrc: string | undefined
  /** The names of secrets, by the variables of `impureEnvVars` that get them. */
  readonly impureEnv: ReadonlyMap<string, string>
}

export interface DownloadOptions extends DownloadSecrets {
  /** Where mirrors keep this output. Undefined if the client could not find that out. */
  readonly mirrorUrls: readonly string[] | undefined
}

/** A job that builds a fixed-output derivation. */
export interface Download {
  readonly job: Derivation
  readonly derivation: NixDerivation
}

/** Parses the values of `--netrc` and `--impure-env`. Throws MESH0002, which repeats no value: it may be a password. */
export function parseDownloadSecrets(
  netrc: string | undefined,
  assignments: readonly string[],
): DownloadSecrets {
  const isName = (text: string): boolean => CredentialName.safeParse(text).success
  const refusal = (usage: string): MeshError =>
    new MeshError('MESH0002', `${usage}, where SECRET is the name of a secret of the mesh`, {
      hints: ['make one: mesh secret set SECRET --tag TAG < FILE'],
    })
  if (netrc !== undefined && !isName(netrc)) throw refusal('--netrc takes SECRET')
  const impureEnv = new Map<string, string>()
  for (const assignment of assignments) {
    const [, variable, secret = ''] = /^([A-Za-z_]\w*)=(.*)$/.exec(assignment) ?? []
    if (variable === undefined || !isName(secret))
      throw refusal('--impure-env takes VARIABLE=SECRET')
    impureEnv.set(variable, secret)
  }
  return { netrc, impureEnv }
}

/** Whether workers can use this mirror, and other members may read its URL in a job. */
export const isPublicMirror = (url: string): boolean => /^https?:\/\/[^\s/@]+(?:\/\S*)?$/.test(url)

/** Returns the URLs of a `builtin:fetchurl` at Nix's `hashed-mirrors`, which have only flat files. */
export function hashedMirrorUrls(derivation: NixDerivation, mirrors: readonly string[]): string[] {
  const fixed = fixedOutput(derivation)
  if (fixed === undefined || fixed.algorithm.includes(':')) return []
  return mirrors.map((mirror) => `${mirror.replace(/\/$/, '')}/${fixed.algorithm}/${fixed.hash}`)
}

/** Returns the graph's downloads. `read` gets a job and its `.drv` input. */
export async function downloadsOf(
  { derivations }: Graph,
  read: (job: Derivation, recipe: BlobRef) => NixDerivation | Promise<NixDerivation>,
): Promise<Download[]> {
  const downloads: Download[] = []
  for (const job of derivations) {
    const input = job.inputs[DRV_INPUT_NAME]
    if (!job.network || input?.kind !== 'entry' || input.entry.kind !== 'file') continue
    const derivation = await read(job, input.entry)
    if (fixedOutput(derivation) !== undefined) downloads.push({ job, derivation })
  }
  return downloads
}

/** Gives each download those of its options that it can use. */
export function withDownloadOptions(
  graph: Graph,
  downloads: readonly Download[],
  optionsOf: (download: Download) => DownloadOptions,
): Graph {
  const jobs = new Map(downloads.map((one) => [one.job, jobWith(one, optionsOf(one))]))
  return { ...graph, derivations: graph.derivations.map((job) => jobs.get(job) ?? job) }
}

function jobWith({ job, derivation }: Download, options: DownloadOptions): Derivation {
  const env = { ...job.env }
  const secrets = new Set<string>()
  if (isBuiltinDownload(derivation)) {
    const { netrc, mirrorUrls } = options
    if (mirrorUrls !== undefined) env[VARIABLES.mirrorUrls] = mirrorUrls.join(' ')
    if (netrc !== undefined) {
      env[VARIABLES.netrc] = netrc
      secrets.add(netrc)
    }
  } else if (!derivation.builder.startsWith('builtin:')) {
    const wanted = new Attributes(derivation).wordsOf('impureEnvVars') ?? []
    const given = [...options.impureEnv].filter(([variable]) => wanted.includes(variable))
    for (const [, secret] of given) secrets.add(secret)
    const assignments = given.map((pair) => pair.join('=')).toSorted()
    if (given.length > 0) env[VARIABLES.impureEnv] = assignments.join(' ')
  }
  if (secrets.size === 0) return { ...job, env }
  // The declared hash decides the output, whatever the secrets are.
  return { ...job, env, run: { ...job.run, credentials: [...secrets], cache: true } }
}

/** Reads the options from the variables of a job. Throws MESH0002. */
export function downloadOptionsIn(env: Readonly<Record<string, string>>): DownloadOptions {
  const wordsOf = (name: string): string[] | undefined => env[name]?.split(' ').filter(Boolean)
  return {
    ...parseDownloadSecrets(env[VARIABLES.netrc], wordsOf(VARIABLES.impureEnv) ?? []),
    mirrorUrls: wordsOf(VARIABLES.mirrorUrls),
  }
}
