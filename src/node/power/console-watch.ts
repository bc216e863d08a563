/** Watches the console of a booting machine for fatal errors. */
import type { Clock } from '../../base/clock.ts'
import type { PowerTarget } from './driver.ts'
import { parsePowerAddress } from './power-address.ts'
import { scriptInvocation } from './program-drivers.ts'
import { runProgram, type ProgramInvocation } from './run-program.ts'

/** Time without console output after which the boot counts as hung. */
const SILENT_MS = 5 * 60_000
/** Maximum time to watch a console. By then the machine is up, or another timeout has expired. */
const READ_MS_MAX = 15 * 60_000
const LINE_CHARS_MAX = 300

/** Fatal messages of firmware, boot loaders and Linux. */
const FATAL: readonly RegExp[] = [
  /kernel panic/i,
  /\bnot syncing\b/,
  /unable to mount root/i,
  /^(?:error: .*)?(?:grub rescue>|entering rescue mode)/i,
  /no bootable (?:device|medium)/i,
  /operating system not found/i,
  /\bPXE-E\d+\b|no configuration methods succeeded/i,
  /you are in (?:emergency|rescue) mode/i,
  /gave up waiting for (?:root|suspend)/i,
]

/** Returns the first fatal line in `text`, if any, and the unterminated last line as `rest`. */
export function findFatalLine(text: string): {
  readonly line: string | undefined
  readonly rest: string
} {
  const lines = text.split(/[\r\n]+/)
  // Strip terminal escape sequences.
  const line = lines
    .map((one) => one.replaceAll(/\p{Cc}\[[\d;?]*[A-Za-z]|\p{Cc}/gu, '').trim())
    .find((one) => FATAL.some((pattern) => pattern.test(one)))
  return { line: line?.slice(0, LINE_CHARS_MAX), rest: (lines.at(-1) ?? '').slice(-LINE_CHARS_MAX) }
}

type WatchDeps = { readonly clock: Clock; readonly signal: AbortSignal; readonly path: string }

/** Watches a machine's console through `program`, which is invoked like a power script with the mode "console". */
export function openConsole(
  program: string,
  power: string,
  target: PowerTarget,
  deps: WatchDeps,
): Promise<string | undefined> {
  const place = parsePowerAddress(power)
  const address = place.kind === 'script' ? place.address : 'host' in place ? place.host : ''
  return watchConsole(scriptInvocation(program, 'console', { address, target }), deps)
}

/** Runs `program`, which prints the console. Returns the boot failure, or undefined if it exits or none is seen. */
async function watchConsole(
  program: ProgramInvocation,
  deps: WatchDeps,
): Promise<string | undefined> {
  const { clock } = deps
  const stopping = new AbortController()
  const end = Promise.withResolvers<string | undefined>()
  const silence = (): void =>
    end.resolve(`it has printed nothing for ${SILENT_MS / 60_000} minutes`)
  let silent = clock.setTimer(SILENT_MS, silence)
  const late = clock.setTimer(READ_MS_MAX, () => end.resolve(undefined))
  let begun = ''
  const onOutput = (text: string): void => {
    silent.cancel()
    silent = clock.setTimer(SILENT_MS, silence)
    const { line, rest } = findFatalLine(begun + text)
    begun = rest
    if (line !== undefined) end.resolve(line)
  }
  const signal = AbortSignal.any([deps.signal, stopping.signal])
  const running = runProgram({ ...program, onOutput }, { ...deps, signal }).then(
    () => end.resolve(undefined),
    () => end.resolve(undefined),
  )
  try {
    return await end.promise
  } finally {
    silent.cancel()
    late.cancel()
    stopping.abort()
    await running
  }
}
