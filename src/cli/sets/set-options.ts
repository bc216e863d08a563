/** The options by which `mesh submit` records a run of a set, or compares a request with one. */
import { EXIT, MeshError } from '../../base/errors.ts'
import type { Client } from '../../client/api/client.ts'
import { ignoreNotFound } from '../../client/api/not-found.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import type { RequestView } from '../../wire/api/api.ts'
import { Comparison, SetName, SetView, type LeftOut } from '../../wire/api/sets.ts'

const NAME = 'a name of 1-64 of A-Z a-z 0-9 _ . + -'

export interface SetChoice {
  readonly name: string
  readonly isBaseline: boolean
}

export const parseSetName = (args: Arguments, option: string): string | undefined =>
  args.parsed(option, (text) => SetName.safeParse(text).data, NAME)

const failsOnlyIfNew = (args: Arguments): boolean =>
  args.parsed('fail-on', (text) => ['any', 'new'].find((one) => one === text), 'any or new') ===
  'new'

/** Throws MESH0002. */
export function setChoiceOf(args: Arguments): SetChoice | undefined {
  const [set, baseline] = [parseSetName(args, 'set'), parseSetName(args, 'baseline')]
  if (set !== undefined && baseline !== undefined)
    throw new MeshError('MESH0002', 'mesh submit: --set and --baseline contradict each other')
  const name = set ?? baseline
  if (failsOnlyIfNew(args) && name === undefined)
    throw new MeshError(
      'MESH0002',
      'mesh submit: --fail-on new needs --baseline NAME or --set NAME',
    )
  if (failsOnlyIfNew(args) && args.flag('detach'))
    throw new MeshError('MESH0002', 'mesh submit: --fail-on has no effect with --detach', {
      hints: ['give it to the command that waits: mesh wait REQUEST --fail-on new'],
    })
  return name === undefined ? undefined : { name, isBaseline: set === undefined }
}

/** A set needs the outcome of each package. */
export const keepsGoing = (args: Arguments): boolean =>
  args.flag('keep-going') || args.flag('set') || args.flag('baseline')

/** Tells the root, before the submission, that the request belongs to the set. */
export async function linkRequest(
  client: Client,
  request: string,
  set: SetChoice,
  leftOut?: LeftOut,
): Promise<void> {
  const { name: id, isBaseline } = set
  await client.call('POST /api/sets/{id}/requests', SetView, {
    id,
    body: { request, isBaseline, leftOut },
  })
}

/** Returns undefined for a request without a set, unless `baseline` names one. */
export async function fetchComparison(
  client: Client,
  id: string,
  {
    baseline,
    isExpected,
  }: { readonly baseline?: string | undefined; readonly isExpected: boolean },
): Promise<Comparison | undefined> {
  const query = baseline === undefined ? {} : { baseline }
  const asked = client.call('GET /api/requests/{id}/changes', Comparison.nullable(), {
    id,
    query,
    isLong: true,
  })
  if (!isExpected && baseline === undefined) return (await ignoreNotFound(asked)) ?? undefined
  const compared = await asked
  if (compared !== null) return compared
  throw new MeshError('MESH0601', `${id} is no run of a set`, {
    hints: ['compare it with one: --baseline NAME'],
  })
}

/** With `--fail-on new`, only old failures are forgiven. A package without a verdict may hide a new one. */
export function exitOf(args: Arguments, request: RequestView, compared?: Comparison): number {
  if (compared === undefined || request.state !== 'failed' || !failsOnlyIfNew(args))
    return request.exit
  const { newlyFailing, newlyBlocked, stillFailing, unknown } = compared.counts
  return newlyFailing + newlyBlocked + unknown === 0 && stillFailing > 0 ? EXIT.ok : request.exit
}
