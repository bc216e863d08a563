/** The limit that a failed build has reached. Pure. */

/** A stored failure has these limits in its field `limit`, and the others in `exceeded`. */
type FirstLimit = 'timeout' | 'silent' | 'log'
type LaterLimit = 'output' | 'disk' | 'processes'

export interface ReachedLimit<Name = FirstLimit | LaterLimit> {
  readonly name: Name
  readonly value: number
}
export interface LimitFields {
  readonly limit?: ReachedLimit<FirstLimit> | undefined
  readonly exceeded?: ReachedLimit<LaterLimit> | undefined
}

/** Returns the fields of a failure that say which limit the build has reached. */
export const limitAsFields = ({ name, value }: ReachedLimit): LimitFields =>
  name === 'timeout' || name === 'silent' || name === 'log'
    ? { limit: { name, value } }
    : { exceeded: { name, value } }

export const findReachedLimit = ({ limit, exceeded }: LimitFields): ReachedLimit | undefined =>
  limit ?? exceeded
