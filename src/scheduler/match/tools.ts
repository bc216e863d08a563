/** Lists the host programs that a derivation uses: its builder and `needs.tools`, resolved through its PATH. */
import { BUILD_PATH } from '../../wire/jobs/action.ts'
import type { Derivation } from '../../wire/jobs/derivation.ts'
import { BASE_TOOLS } from '../../wire/jobs/environment.ts'
import { TOOL_NAME } from '../../wire/core/names.ts'
import {
  aliasOf,
  programNameOf,
  SEARCH_PATH_CHARS_MAX,
  SEARCHED_NAME_CHARS_MAX,
  type ToolSearch,
} from '../../wire/jobs/tool-search.ts'

/** Maximum number of tools in the message of a requirement. */
const TOOLS_MAX = 257
const DEFAULT_DIRECTORIES = BUILD_PATH.split(':')
/** The directories of the host that the sandbox mounts. */
const IN_SANDBOX = /^\/(?:usr|bin|sbin|lib\w*|nix\/store|gnu\/store)(?:\/|$)/
const IN_BUILD = /^\/build(?:\/|$)/

export type DerivationToolFields = Pick<
  Derivation,
  'builder' | 'tools' | 'env' | 'variants' | 'sealed'
>

/** Returns the programs, besides BASE_TOOLS, whose contents are part of the job's fingerprint; sorted. */
export function toolsOf(derivation: DerivationToolFields): string[] {
  const builder = builderOf(derivation)
  const named = [...declaredToolsOf(derivation), ...(builder === undefined ? [] : [builder])]
  const tools = new Set([...named.map(programNameOf), ...named])
  for (const tool of BASE_TOOLS) tools.delete(tool)
  return [...tools].slice(0, TOOLS_MAX).toSorted()
}

/** Returns the programs that the node must have, sorted. One looked up in a custom PATH is listed under an alias. */
export function declaredToolsOf(derivation: DerivationToolFields): string[] {
  const searches = declaredSearches(derivation)
  return [...new Set(searches.map(toolNameOf))].toSorted()
}

/** Returns the builder's name (an alias if it uses a custom PATH), or undefined if it is not a host program. */
export function builderOf(derivation: DerivationToolFields): string | undefined {
  const search = builderSearch(derivation)
  return search && toolNameOf(search)
}

/** Returns the derivation's program lookups that use a custom PATH instead of the default one. */
export function customPathLookupsOf(derivation: DerivationToolFields): ToolSearch[] {
  const builder = builderSearch(derivation)
  return [...declaredSearches(derivation), ...(builder ? [builder] : [])].filter(hasAlias)
}

function declaredSearches(derivation: DerivationToolFields): ToolSearch[] {
  if (derivation.tools.length === 0) return []
  const path = pathOf(derivation)
  return derivation.tools.map((name) => ({ name, path }))
}

function builderSearch(derivation: DerivationToolFields): ToolSearch | undefined {
  const { builder } = derivation
  const at = builder.lastIndexOf('/')
  const name = builder.slice(at + 1)
  if (!TOOL_NAME.test(name)) return undefined
  if (at === -1) return { name, path: pathOf(derivation) }
  const directory = builder.slice(0, at)
  if (DEFAULT_DIRECTORIES.includes(directory)) return { name, path: BUILD_PATH }
  const search = { name, path: directory }
  return isOfHost(directory, derivation) && hasAlias(search) ? search : undefined
}

/** Returns the host directories in the PATH of the derivation and its variants. */
function pathOf(derivation: DerivationToolFields): string {
  const paths = [...derivation.variants, derivation].flatMap(({ env }) => env['PATH'] ?? [])
  const own = paths.flatMap((path) => path.split(':')).filter((one) => isOfHost(one, derivation))
  if (own.every((directory) => DEFAULT_DIRECTORIES.includes(directory))) return BUILD_PATH
  const others = derivation.env['PATH'] === undefined ? DEFAULT_DIRECTORIES : []
  return [...new Set([...own, ...others])].join(':')
}

const isOfHost = (directory: string, { sealed }: DerivationToolFields): boolean =>
  sealed ? IN_SANDBOX.test(directory) : directory.startsWith('/') && !IN_BUILD.test(directory)

const hasAlias = ({ name, path }: ToolSearch): boolean =>
  path !== BUILD_PATH &&
  path.length <= SEARCH_PATH_CHARS_MAX &&
  name.length <= SEARCHED_NAME_CHARS_MAX

const toolNameOf = (search: ToolSearch): string =>
  hasAlias(search) ? aliasOf(search) : search.name
