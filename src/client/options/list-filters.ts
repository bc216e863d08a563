/** Turns the filter options of list commands into an API query. The coordinator applies the filters. */
import { MeshError } from '../../base/errors.ts'
import { closestWords } from '../../base/spelling-suggestions.ts'
import { LIST_ROWS_MAX } from '../../wire/api/api.ts'
import type { Arguments } from '../invocation/command.ts'
import { BUILD_FIELDS } from '../../wire/jobs/build-fields.ts'
import type { QueryOf } from '../../wire/routes/route-types.ts'

/** Aliases that expand to several states. */
const GROUPS: Readonly<Record<string, readonly string[]>> = {
  active: ['waiting', 'leased', 'running'],
  ended: ['done', 'failed', 'cancelled'],
}

/** Maps display-only states to the states that the coordinator knows. */
const SHOWN: Readonly<Record<string, readonly string[]>> = {
  held: ['waiting', 'running'],
  cached: ['done'],
}

/** Returns the query for the filter options. Throws MESH0002 for an unknown state. */
export function filterQuery(
  args: Arguments,
  states: readonly string[],
): QueryOf<'GET /api/jobs'> & QueryOf<'GET /api/requests'> {
  const asked = statesOf(args, states)
  const limit = limitOf(args)
  // Omit the limit if a requested state is filtered on the client, which must then apply the limit itself.
  const isFilteredHere = asked?.some((state) => Object.hasOwn(SHOWN, state)) === true
  return {
    state: asked && [...new Set(asked.flatMap((state) => SHOWN[state] ?? state))].join(','),
    request: args.text('request'),
    user: args.text('user'),
    node: nodeFilterOf(args),
    name: args.text('name'),
    ...Object.fromEntries(BUILD_FIELDS.map(({ filter }) => [filter, args.text(filter)])),
    limit: isFilteredHere ? undefined : limit,
  }
}

/** Filters the coordinator's rows by their actual or displayed state, and applies `--limit`. */
export function applyListFilters<R extends { readonly state: string }>(
  args: Arguments,
  states: readonly string[],
  { rows, wordOf }: { readonly rows: readonly R[]; readonly wordOf: (row: R) => string },
): readonly R[] {
  const asked = statesOf(args, states)
  return rows
    .filter((row) => asked?.some((state) => state === row.state || state === wordOf(row)) ?? true)
    .slice(0, limitOf(args))
}

/** Returns the filter of `mesh jobs --node NAME`. A URL is not a filter: it selects the node to connect to. */
export function nodeFilterOf(args: Arguments): string | undefined {
  const text = args.hasOwn('node') ? args.text('node') : undefined
  return text?.includes('://') === true ? undefined : text
}

function limitOf(args: Arguments): number | undefined {
  return args.parsed('limit', parseLimit, `a number from 1 to ${LIST_ROWS_MAX}`)
}

function statesOf(args: Arguments, states: readonly string[]): string[] | undefined {
  const text = args.text('state')
  const found = text?.split(',').flatMap((word) => {
    if (Object.hasOwn(GROUPS, word))
      return GROUPS[word]?.filter((state) => states.includes(state)) ?? []
    if (states.includes(word)) return [word]
    throw new MeshError(
      'MESH0002',
      `--state ${text}: there is no state ${JSON.stringify(word)}; the nearest are ${closestWords(word, [...states, ...Object.keys(GROUPS)], 2).join(' and ')}`,
      { hints: [`all: ${[...states, ...Object.keys(GROUPS)].join(', ')}`] },
    )
  })
  return found && [...new Set(found)]
}

function parseLimit(text: string): number | undefined {
  const limit = /^\d{1,5}$/.test(text) ? Number(text) : 0
  return limit >= 1 && limit <= LIST_ROWS_MAX ? limit : undefined
}
