/** The logged-in user's identity and permissions, used to hide actions that would be denied. */
import { createContext } from 'preact'
import { useContext } from 'preact/hooks'
import type { WhoAmI } from '../wire/api/members.ts'

export const CurrentUserContext = createContext<WhoAmI | undefined>(undefined)

/** Returns whether the user is a visitor who may read builds and nothing else. */
export const readsOnlyBuilds = (who: WhoAmI | undefined): boolean => who?.roles.length === 0

/** Returns a permission check. Its `owner` argument is the user who submitted the request in question. */
export function usePermissionCheck(): (operation: string, owner?: string) => boolean {
  const who = useContext(CurrentUserContext)
  return (operation, owner) => {
    if (who === undefined) return false
    if (operation !== 'steer') return who.may.includes(operation)
    const isOwn = owner === who.user || owner?.startsWith(`${who.user}/`) === true
    return who.may.includes('steerOthers') || (isOwn && who.may.includes('own'))
  }
}
