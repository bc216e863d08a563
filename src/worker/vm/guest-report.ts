/** Derives a build's outcome from the exit and the report of its VM launcher (host/mesh-vm.c). Pure. */
import type { BuildEnd, BuildOutcome } from '../executor/executor.ts'
import { signalName } from '../sandbox/sandbox-report.ts'

/** Path of the launcher's report, relative to the attempt directory. */
export const REPORT_FILE = 'home/.mesh-vm-report'

interface Launch {
  /** Whether the worker's own, tested kernel is used. Boot failures are then infrastructure errors. */
  readonly isOwnKernel: boolean
  readonly diskLimitBytes: number
}

/** Parses `KEY VALUE` lines that start with `prefix`. The first line for a key wins. */
function linesOf(text: string, prefix = ''): Map<string, string> {
  const lines = new Map<string, string>()
  for (const line of text.split('\n')) {
    if (!line.startsWith(prefix)) continue
    const [key = '', ...words] = line.slice(prefix.length).split(' ')
    if (!lines.has(key)) lines.set(key, words.join(' '))
  }
  return lines
}

/** Parses an untrusted number from the guest, capped at `most`. */
const numberIn = (text: string | undefined, most: number): number | undefined =>
  text !== undefined && /^\d{1,15}$/.test(text) ? Math.min(Number(text), most) : undefined

/** Returns the launcher's failure, or undefined if it completed its work. */
export function launchFailure(
  end: BuildEnd,
  report: string,
  { isOwnKernel }: Pick<Launch, 'isOwnKernel'>,
): BuildEnd | undefined {
  if (end.kind === 'limit' || end.kind === 'cancelled' || end.kind === 'infrastructure') return end
  const [own, guest] = [linesOf(report), linesOf(report, 'guest ')]
  const failed = own.get('failed')
  if (failed !== undefined) return { kind: 'infrastructure', message: `virtual machine: ${failed}` }
  const [broke, refused] = [own.get('broke'), guest.get('failed') ?? own.get('qemu')]
  const message =
    refused === undefined
      ? broke && `its virtual machine ${broke}; the log ends with its console`
      : `its virtual machine failed: ${refused}`
  if (message !== undefined)
    return { kind: isOwnKernel && !guest.has('begun') ? 'infrastructure' : 'crashed', message }
  if (own.has('done') || own.has('full')) return undefined
  const how = end.kind === 'exited' ? end.code : end.kind === 'signalled' ? end.signal : end.message
  return {
    kind: 'infrastructure',
    message: `the launcher of its virtual machine ended with ${how}`,
  }
}

export function guestOutcome(launcher: BuildOutcome, report: string, launch: Launch): BuildOutcome {
  const guest = linesOf(report, 'guest ')
  const own = linesOf(report)
  // The kernel has already booted for its snapshot, so do not blame it if QEMU now refuses to start.
  const isOwnKernel = launch.isOwnKernel || own.has('qemu')
  const failure = launchFailure(launcher.end, report, { isOwnKernel })
  const end = failure ?? endOfBuild(guest, { ...launch, hasSentTooMuch: own.has('full') })
  const { usage, memory } = launcher
  // Prefer the guest's figure: the host's includes the guest's page cache, which grows with the VM's size.
  const peakBytes = numberIn(guest.get('peak'), Math.max(usage.maxRssBytes, memory?.peakBytes ?? 0))
  // Without a cgroup, the host knows only that some process on the machine was OOM-killed.
  const isHostOut = memory?.isOut === true && failure !== undefined
  if (peakBytes === undefined) return { ...launcher, end }
  return {
    ...launcher,
    end,
    usage: { ...usage, maxRssBytes: peakBytes },
    memory: { peakBytes, from: 'cgroup', isOut: guest.has('oom') || isHostOut },
  }
}

function endOfBuild(
  guest: ReadonlyMap<string, string>,
  { diskLimitBytes, hasSentTooMuch }: Launch & { readonly hasSentTooMuch: boolean },
): BuildEnd {
  const [builder, code] = [guest.get('builder'), numberIn(guest.get('exited'), 255)]
  if (guest.has('full') || (hasSentTooMuch && code === 0))
    return { kind: 'limit', limit: 'disk', value: diskLimitBytes }
  if (builder !== undefined)
    return { kind: 'builder-not-found', message: builder, isAbsent: guest.has('absent') }
  if (code !== undefined) return { kind: 'exited', code }
  // If no signal was reported, the build's init was killed.
  const signal = numberIn(guest.get('signalled'), 64)
  return { kind: 'signalled', signal: signal === undefined ? 'SIGKILL' : signalName(signal) }
}
