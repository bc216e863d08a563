/** The inputs that a worker may find on its own machine. */

/** Most distributions have merged /bin and /lib into /usr; an image may still have them apart. */
const BELOW_USR = /^\/usr(\/.+)$|^(\/(?:s?bin|lib(?:32|64|x32)?)\/.+)$/

/** Returns the path relative to /usr, with a leading slash, if it is under /usr, /bin, /sbin or /lib*. */
export function pathBelowUsr(path: string): string | undefined {
  const match = BELOW_USR.exec(path)
  return match?.[1] ?? match?.[2]
}
