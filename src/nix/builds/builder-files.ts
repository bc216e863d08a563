/**
 * Computes the arguments, environment and initial files of a Nix or Guix builder.
 *
 * Outputs may depend on any of these, so they must match the Nix and Guix daemons exactly.
 */
import { hash } from 'node:crypto'
import { MeshError, messageOf } from '../../base/errors.ts'
import { isPathSegment } from '../../wire/core/tree.ts'
import { fixedOutput } from '../derivations/derivation-hash.ts'
import type { NixDerivation } from '../derivations/derivation-text.ts'
import { encodeNix32 } from '../encoding/nix32.ts'
import {
  sortedEntriesOf,
  isObject,
  JsonNumber,
  parseJson,
  printJson,
} from '../encoding/structured-json.ts'
import { nameOf, parseNixPath, type NixStoreDirectory } from '../encoding/store-path.ts'
import { graphJson, graphText, type ReferenceGraphInputs } from './reference-graph.ts'

/** Names of the structured attribute files in the build directory. */
const ATTRIBUTES = { json: '.attrs.json', shell: '.attrs.sh' } as const
const PLACEHOLDER = /\/[0-9a-z]{52}/g

export interface BuilderInvocation {
  /** The builder's working directory; the only writable one besides /tmp. */
  readonly directory: string
  readonly argv: readonly string[]
  readonly env: Readonly<Record<string, string>>
  /** Contents of the files to create in `directory`, by name. */
  readonly files: ReadonlyMap<string, string>
}

interface Surroundings extends ReferenceGraphInputs {
  readonly nixStore: NixStoreDirectory
  readonly cores: number
  /** The values that `impureEnvVars` can have: the worker's settings, and secrets. Other variables are empty. */
  readonly impureEnv?: Readonly<Record<string, string>> | undefined
}

/** Returns the builder's arguments, environment and files. Throws MESH0203 for a value that cannot be passed. */
export function builderInvocationOf(
  derivation: NixDerivation,
  surroundings: Surroundings,
): BuilderInvocation {
  try {
    return invocationOf(derivation, surroundings)
  } catch (error) {
    // Nothing here depends on the worker, so even a stack overflow in nested attributes is the derivation's fault.
    throw new MeshError('MESH0203', messageOf(error), { cause: error })
  }
}

function invocationOf(
  derivation: NixDerivation,
  { nixStore, cores, impureEnv = {}, ...source }: Surroundings,
): BuilderInvocation {
  const directory = directoryOf(derivation, nixStore)
  // Guix has no placeholders, structured attributes or `passAsFile`, and sets fewer variables.
  const isNix = nixStore === '/nix/store'
  const placeholders = isNix ? placeholdersOf(derivation) : new Map<string, string>()
  const filled = (what: string, value: string): string =>
    decoded(what, value).replaceAll(PLACEHOLDER, (found) => placeholders.get(found) ?? found)
  const attributes = new Map(
    derivation.env.map(([name, value]) => [name, filled(`the variable ${name}`, value)]),
  )
  const text = isNix ? attributes.get('__json') : undefined
  const json = text === undefined ? undefined : parseJson(text)
  const files = new Map<string, string>()
  // Without a prototype, `__proto__` is an ordinary name.
  const env: Record<string, string> = Object.assign(Object.create(null), {
    PATH: '/path-not-set',
    HOME: '/homeless-shelter',
    NIX_STORE: nixStore,
    NIX_BUILD_CORES: `${cores}`,
  })
  if (json === undefined) {
    const inFiles = new Set(isNix ? words(attributes.get('passAsFile')) : [])
    for (const [name, value] of attributes)
      if (inFiles.has(name)) {
        const file = `.attr-${encodeNix32(hash('sha256', name, 'buffer'))}`
        files.set(file, value)
        env[`${name}Path`] = `${directory}/${file}`
      } else env[name] = value
    const graphs = words(attributes.get('exportReferencesGraph'))
    for (let at = 0; at < graphs.length; at += 2) {
      const [file = '', root] = graphs.slice(at, at + 2)
      if (root === undefined || !isPathSegment(file))
        throw new Error(
          `exportReferencesGraph needs pairs of a file name and a path, but has "${file}"`,
        )
      files.set(file, graphText(source, root))
    }
  } else {
    const structured = structuredAttributes(json, derivation, source)
    files.set(ATTRIBUTES.json, structured.json)
    files.set(ATTRIBUTES.shell, structured.shell)
    env['NIX_ATTRS_JSON_FILE'] = `${directory}/${ATTRIBUTES.json}`
    env['NIX_ATTRS_SH_FILE'] = `${directory}/${ATTRIBUTES.shell}`
  }
  for (const name of ['NIX_BUILD_TOP', 'TMPDIR', 'TEMPDIR', 'TMP', 'TEMP', 'PWD'])
    env[name] = directory
  if (fixedOutput(derivation) !== undefined) {
    if (isNix) env['NIX_OUTPUT_CHECKED'] = '1'
    const values = new Map(Object.entries(impureEnv))
    for (const name of impureVariables(attributes, json)) env[name] = values.get(name) ?? ''
  }
  return {
    directory,
    argv: [
      decoded('the builder', derivation.builder),
      ...derivation.args.map((word) => filled('an argument', word)),
    ],
    // Both daemons sort the variables.
    env: Object.fromEntries(
      sortedEntriesOf({ ...env, ...(isNix ? { NIX_LOG_FD: '2', TERM: 'xterm-256color' } : {}) }),
    ),
    files,
  }
}

function directoryOf({ outputs }: NixDerivation, nixStore: NixStoreDirectory): string {
  if (nixStore === '/nix/store') return '/build'
  // The path of each output but `out` ends with the output's name.
  const { name = 'out', path = '' } = outputs[0] ?? {}
  const whole = nameOf(parseNixPath(path)?.base ?? '')
  return `/tmp/guix-build-${name === 'out' ? whole : whole.slice(0, -name.length - 1)}.drv-0`
}

function impureVariables(attributes: ReadonlyMap<string, string>, json: unknown): string[] {
  if (json === undefined) return words(attributes.get('impureEnvVars'))
  return isObject(json) ? [json['impureEnvVars'] ?? []].flat().map(String) : []
}

const words = (value = ''): string[] => value.split(/\s+/).filter(Boolean)

/** Decodes a latin1 byte string as UTF-8, since mesh passes arguments as text. Throws MESH0203 if invalid. */
function decoded(what: string, value: string): string {
  const bytes = Buffer.from(value, 'latin1')
  const text = bytes.toString('utf8')
  if (text.includes('\0')) throw new MeshError('MESH0203', `${what} of the derivation has a NUL`)
  if (Buffer.from(text).equals(bytes)) return text
  throw new MeshError('MESH0203', `${what} of the derivation is not UTF-8`)
}

/** Maps each output's `builtins.placeholder` string to its store path. */
function placeholdersOf({ outputs }: NixDerivation): ReadonlyMap<string, string> {
  const placeholderOf = (name: string): string =>
    `/${encodeNix32(hash('sha256', `nix-output:${name}`, 'buffer'))}`
  return new Map(outputs.map(({ name, path }) => [placeholderOf(name), path]))
}

function structuredAttributes(
  value: unknown,
  { outputs }: NixDerivation,
  source: ReferenceGraphInputs,
): { readonly json: string; readonly shell: string } {
  if (!isObject(value)) throw new MeshError('MESH0203', 'the structured attributes are no object')
  const paths = Object.fromEntries(outputs.map(({ name, path }) => [name, path]))
  const graphs = isObject(value['exportReferencesGraph']) ? value['exportReferencesGraph'] : {}
  const added = Object.fromEntries(
    Object.entries(graphs).map(([name, roots]) => [
      name,
      graphJson(source, [roots].flat(Infinity).map(String)),
    ]),
  )
  const all: Record<string, unknown> = { ...value, ...added, outputs: paths }
  const lines = sortedEntriesOf(all).flatMap(([key, item]) => shellLine(key, item) ?? [])
  return { json: printJson(all), shell: lines.map((line) => `${line}\n`).join('') }
}

/** Returns a bash `declare` line for the attribute, or undefined if bash cannot represent it. */
function shellLine(name: string, value: unknown): string | undefined {
  if (!/^[A-Za-z_][A-Za-z0-9_]*$/.test(name)) return undefined
  const simple = shellWord(value)
  if (simple !== undefined) return `declare ${name}=${simple}`
  if (Array.isArray(value)) {
    const items = value.map(shellWord)
    if (items.includes(undefined)) return undefined
    return `declare -a ${name}=(${items.map((item) => `${item} `).join('')})`
  }
  if (!isObject(value)) return undefined
  const entries = sortedEntriesOf(value).map(([key, item]) => [shellWord(key), shellWord(item)])
  if (entries.some(([, item]) => item === undefined)) return undefined
  return `declare -A ${name}=(${entries.map(([key, item]) => `[${key}]=${item} `).join('')})`
}

function shellWord(value: unknown): string | undefined {
  if (typeof value === 'string') return `'${value.replaceAll("'", String.raw`'\''`)}'`
  if (typeof value === 'boolean') return value ? '1' : ''
  if (value === null) return "''"
  if (!(value instanceof JsonNumber) || !Number.isInteger(Number(value.text))) return undefined
  // Nix truncates these numbers to 32 bits.
  return `${BigInt.asIntN(32, BigInt(/^-?\d+$/.test(value.text) ? value.text : Number(value.text)))}`
}
