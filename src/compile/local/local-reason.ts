/** One reason why a compile runs on this machine: a row of the table, and its sentence with the values filled in. */
import { LOCAL_REASONS, type ReasonRow } from './reason-table.ts'

type Table = typeof LOCAL_REASONS
export type LocalReasonId = keyof Table
type CachedId = {
  [Id in LocalReasonId]: Table[Id] extends ReasonRow<string, true> ? Id : never
}[LocalReasonId]

export interface LocalReason<Id extends LocalReasonId = LocalReasonId> {
  readonly id: Id
  readonly text: string
}
export type CachedReason = LocalReason<CachedId>
export type UncachedReason = LocalReason<Exclude<LocalReasonId, CachedId>>

/** A tuple with one value for each word in angle brackets. */
type Values<Text> = Text extends `${string}<${string}>${infer Rest}`
  ? [string | number | undefined, ...Values<Rest>]
  : []

export function because<Id extends LocalReasonId>(
  id: Id,
  ...values: Values<Table[NoInfer<Id>]['text']>
): LocalReason<Id> {
  const left: unknown[] = values
  return { id, text: LOCAL_REASONS[id].text.replaceAll(/<\w+>/g, () => String(left.shift())) }
}

export const isLocalReasonId = (id: unknown): id is LocalReasonId =>
  typeof id === 'string' && Object.hasOwn(LOCAL_REASONS, id)

/** Whether the scheduler has chosen a local CPU, although a worker could have run the compile. */
export const isByChoice = (id: string | undefined): boolean =>
  id === 'idleCpu' || id === 'takenBack'

/** Whether a reason is normal, and asks nothing of the user. */
export const isUsual = (id: string | undefined): boolean => isByChoice(id) || id === 'shortTest'
