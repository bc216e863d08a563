/** Keeps outputs out of the stores of Nix and Guix. Their links, such as `result`, lead there, and root may write there. */
import { lstatSync, readlinkSync, realpathSync, rmSync, statSync } from 'node:fs'
import { ifAccessible } from '../../io/fs/if-accessible.ts'

/** A store may be below another root, as with `local?root=DIR`. */
const IN_STORE = /\/(?:nix|gnu)\/store\/[0-9a-z]{32}-/

export const isLink = (path: string): boolean =>
  ifAccessible(() => lstatSync(path))?.isSymbolicLink() === true

/** The output of a running build is writable, and so does not count. */
export const isFinishedInStore = (path: string): boolean =>
  IN_STORE.test(realpathSync(path)) && (statSync(path).mode & 0o222) === 0

/** The target may be gone, or exist only in a chroot. */
export const isStoreLink = (path: string): boolean =>
  isLink(path) && (ifAccessible(() => isFinishedInStore(path)) ?? IN_STORE.test(readlinkSync(path)))

/** Nix replaces such a link too. */
export function removeStoreLink(path: string): void {
  if (isStoreLink(path)) rmSync(path, { force: true })
}
