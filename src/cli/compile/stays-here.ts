/** What keeps a compile on this machine although its options could be sent: its environment, its inputs, its text. */
import { lstatSync, readlinkSync } from 'node:fs'
import { dirname, resolve } from 'node:path'

/** Variables by which gcc and clang run other programs, take further options or write further files. */
const STEERING =
  /^(?:COMPILER_PATH|GCC_EXEC_PREFIX|GCC_COMPARE_DEBUG|CCC_OVERRIDE_OPTIONS|CC_(?:PRINT|LOG)_\w+|DEPENDENCIES_OUTPUT|SUNPRO_DEPENDENCIES)$/
/** Such paths mean something else to each process. */
const OF_PROCESS = /^\/(?:dev(?!\/shm\/)|proc)\//
const LINKS_MAX = 40

/** Pragmas that have no macros in them and change none. */
const SAFE_PRAGMA =
  /^#pragma\s+(?:(?:GCC|clang)\s+(?:diagnostic|visibility|system_header)\b|(?:once|push_macro|pop_macro|(?:end)?region|warning|mark)\b|pack\s*\((?:push|pop|[\d\s,])*\))/
const UNSAFE_TEXTS = [
  // The assembler would read a file of that name on the other machine.
  '.incbin',
  '.include ',
  '.include\\',
  // Their values are places in the source, which preprocessing changes.
  '__builtin_FILE',
  '__builtin_COLUMN',
  '__builtin_source_location',
  // The preprocessor has read such a header without the descriptors of the caller.
  ...['stdin', 'fd/'].map((name) => `# 1 "/dev/${name}`),
  '# 1 "/proc/',
]

export const steeringVariable = (
  env: Readonly<Record<string, string | undefined>>,
): string | undefined => Object.keys(env).find((name) => STEERING.test(name) && env[name] !== '')

/** Whether every process reads the same from this path, however often: not a pipe or stdin. So does a missing file. */
export function isRereadable(name: string, cwd: string): boolean {
  let path = resolve(cwd, name)
  for (let links = 0; links < LINKS_MAX && !OF_PROCESS.test(path); links += 1) {
    const found = lstatSync(path, { throwIfNoEntry: false })
    if (found?.isSymbolicLink() !== true) return found?.isFile() ?? true
    path = resolve(dirname(path), readlinkSync(path))
  }
  return false
}

/** Whether compiling this output of the preprocessor is known to give the object of its source. */
export function isSelfContained(preprocessed: Buffer): boolean {
  if (UNSAFE_TEXTS.some((text) => preprocessed.includes(text))) return false
  for (
    let at = preprocessed.indexOf('#pragma');
    at >= 0;
    at = preprocessed.indexOf('#pragma', at + 1)
  )
    if (!SAFE_PRAGMA.test(preprocessed.toString('latin1', at, at + 80))) return false
  return true
}
