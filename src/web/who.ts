/** Who is logged in, and what that one may do: what nobody would obey is not offered. */
import { createContext } from 'preact'
import { useContext } from 'preact/hooks'
import type { WhoAmI } from '../wire/api/members.ts'

export const Who = createContext<WhoAmI | undefined>(undefined)

/** `owner` is the user whose request it is about. */
export function useMay(): (operation: string, owner?: string) => boolean {
  const who = useContext(Who)
  return (operation, owner) => {
    if (who === undefined) return false
    // An older root does not tell, and refuses what it has to.
    if (who.may === undefined) return true
    if (operation !== 'steer') return who.may.includes(operation)
    const isOwn = owner === who.user || owner?.startsWith(`${who.user}/`) === true
    return who.may.includes('steerOthers') || (isOwn && who.may.includes('own'))
  }
}
