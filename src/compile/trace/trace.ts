/** Parses the log of mesh-trace.c: the files, variables and clock that a compile accessed. */

/** The files and variables that a compile accessed. Paths are as the compiler spelled them. */
export interface Trace {
  readonly read: string[]
  readonly found: string[]
  readonly missing: string[]
  readonly listed: string[]
  readonly writtenDirectories: string[]
  /** Files that the compiler would have removed if they had existed. */
  readonly removed: string[]
  /** Files that a local compile wrote, including temporary ones. */
  readonly written: string[]
  readonly variables: string[]
  readonly dates: string[]
  /** Plug-ins, proc macros and their libraries. */
  readonly loaded: string[]
  readonly untraceable: string[]
  /** The programs of all processes. Only mesh-trace-plugins.c fills this field and the following ones. */
  readonly programs: string[]
  /** The programs that the compiler tried to start, as it named them. */
  readonly started: string[]
  /** Has an entry if the working directory or a real path was asked for. */
  readonly absolutePaths: string[]
  /** The lines that came from plug-ins, which form a log of their own. */
  readonly pluginLines: string[]
  /** Paths that a plug-in tested without opening them, and that do not exist. */
  readonly absent: string[]
  /** The arguments of `dlsym`. */
  readonly symbols: string[]
  /** The call stacks with which a plug-in got the status of a file. */
  readonly statusStacks: string[]
  /** Only for clang-tidy: see mesh-trace-tidy.c and `CHECKER_SCRIPT`. */
  readonly streamChanges: string[]
  readonly exitCodes: string[]
}

const FIELDS: Readonly<Record<string, keyof Trace>> = {
  r: 'read',
  '+': 'found',
  '-': 'missing',
  d: 'listed',
  w: 'writtenDirectories',
  x: 'removed',
  o: 'written',
  v: 'variables',
  t: 'dates',
  e: 'programs',
  s: 'started',
  c: 'absolutePaths',
  m: 'pluginLines',
  l: 'loaded',
  '?': 'absent',
  y: 'symbols',
  S: 'statusStacks',
  p: 'streamChanges',
  '=': 'exitCodes',
}

export function parseTrace(log: Buffer | string): Trace {
  const text = log.toString()
  const trace: Trace = {
    read: [],
    found: [],
    missing: [],
    listed: [],
    writtenDirectories: [],
    removed: [],
    written: [],
    variables: [],
    dates: [],
    programs: [],
    started: [],
    absolutePaths: [],
    pluginLines: [],
    loaded: [],
    absent: [],
    symbols: [],
    statusStacks: [],
    streamChanges: [],
    exitCodes: [],
    untraceable: text.includes('\uFFFD') ? ['a name that is not UTF-8'] : [],
  }
  for (const line of text.split('\n'))
    if (line !== '') trace[FIELDS[line.charAt(0)] ?? 'untraceable'].push(line.slice(1))
  return trace
}

export const pluginTraceOf = ({ pluginLines }: Trace): Trace => parseTrace(pluginLines.join('\n'))

/** The variables that tell the tracer which process is the driver, and where its compile begins. */
export function tracerEnvironment(
  words: readonly string[],
  source: string,
): Record<string, string> {
  const marker = words.includes('-c') ? '-c' : words.find((word) => word.startsWith('@'))
  return { MESH_TRACE_DRIVER: marker ?? source, MESH_TRACE_SOURCE: source }
}

/** Variables that compilers read, and that may differ between this machine and a job. */
const NOT_IN_KEY: ReadonlySet<string> = new Set([
  // The cache key already covers the effect of these: programs, working directory, message language and date.
  ...['PATH', 'LD_LIBRARY_PATH', 'PWD', 'LANG', 'LANGUAGE', 'LC_ALL', 'LC_CTYPE', 'LC_MESSAGES'],
  ...['SOURCE_DATE_EPOCH', 'TZ'],
  // Variables that only describe the terminal.
  ...['TERM', 'TERMINFO', 'TERMINFO_DIRS', 'COLORTERM', 'COLUMNS', 'LINES', 'NO_COLOR'],
  ...['GCC_COLORS', 'GCC_URLS', 'TERM_URLS'],
  // Variables for temporary files, linking and other languages. Files found through HOME are traced anyway.
  ...['TMPDIR', 'TMP', 'TEMP', 'TEMPDIR', 'HOME', 'XDG_CACHE_HOME', 'CLANG_CRASH_DIAGNOSTICS_DIR'],
  ...['MAKEFLAGS', 'LIBRARY_PATH', 'LPATH', 'ROCM_PATH', 'HIP_PATH'],
  ...['OBJC_INCLUDE_PATH', 'OBJCPLUS_INCLUDE_PATH'],
  // fakeroot reads these within the compiler's process.
  ...['FAKEROOTKEY', 'FAKED_MODE', 'FAKEROOTDONTTRYCHOWN', 'FAKEROOT_FD_BASE'],
])

export const cacheKeyVariables = ({ variables }: Trace): string[] =>
  variables.filter((name) => !NOT_IN_KEY.has(name))
