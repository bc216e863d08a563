/**
 * Chooses how a jobserver is announced to an environment's make. A wrong guess is fatal: make 4.3 stops with an
 * internal error when it is given a FIFO.
 */

/** How the jobserver is passed: by FIFO path (make 4.4, ninja 1.13, cargo), as two inherited descriptors, or not at all. */
export type JobserverStyle = 'fifo' | 'descriptors' | 'none'

/** Chooses the style from the output of `make --version`, which is undefined if there is no make. */
export function jobserverStyleForMake(version: string | undefined): JobserverStyle {
  if (version === undefined) return 'fifo'
  const [, major = '0', minor = '0'] = /^GNU Make (\d+)\.(\d+)/.exec(version) ?? []
  const release = Number(major) * 1000 + Number(minor)
  if (release >= 4004) return 'fifo'
  // GNU make before 4.2 used a different option name, and other makes interpret the flags differently.
  return release >= 4002 ? 'descriptors' : 'none'
}

/** Returns the variables that make, ninja, cargo and gcc -flto=jobserver read. */
export function jobserverVariables(
  style: JobserverStyle,
  at: { readonly path: string; readonly descriptors: readonly [number, number] },
): Record<string, string> {
  if (style === 'none') return {}
  const auth = style === 'fifo' ? `fifo:${at.path}` : at.descriptors.join(',')
  const flags = `-j --jobserver-auth=${auth}`
  return { MAKEFLAGS: flags, CARGO_MAKEFLAGS: flags }
}

/** Removes the job count, load limit and jobserver options from MAKEFLAGS. */
export function withoutJobserver(flags: string): string {
  // Options come before `--`, and variables after: `ks -j8 --jobserver-auth=3,4 -- CC=clang`.
  const [options = '', ...variables] = flags.trim().split(/(?=(?:^|\s)--(?:\s|$))/)
  const words = options
    .split(/\s+/)
    .filter((word) => word !== '' && !/^(?:-j\d*|-l[\d.]*|--jobs(?:erver).*)$/.test(word))
    // make omits the dash in the first word, which is valid only there, so restore it.
    .map((word, at) => (at === 0 && /^[A-Za-z]+$/.test(word) ? `-${word}` : word))
  return [...words, ...variables.map((text) => text.trim())].join(' ')
}
