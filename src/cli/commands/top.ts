/** `mesh top`: a full-screen view of the mesh's activity, refreshed each second. Prints one snapshot without a terminal. */
import { sleep } from '../../base/clock.ts'
import { messageOf } from '../../base/errors.ts'
import { TopSnapshot } from '../../wire/api/api.ts'
import { openClient, type Client } from '../../client/api/client.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import { printJson, printLines, type Context } from '../../client/invocation/context.ts'
import { timeOfDay } from '../../client/options/moment.ts'
import { openScreen } from '../terminal/screen.ts'
import { CPU_HISTORY_SAMPLES_MAX, topLines, type TopOptions } from '../views/top-view.ts'

const REFRESH_MS = 1000
const FOOTER = 'q quits'

export async function top(context: Context, args: Arguments): Promise<number> {
  using client = await openClient(context, args)
  const first = await client.call('GET /api/top', TopSnapshot, { isShown: true })
  const { stdout } = context
  if (args.flag('json')) {
    await printJson(stdout, first)
    return 0
  }
  if (args.flag('once') || !stdout.isTty || context.env['TERM'] === 'dumb') {
    await printLines(
      stdout,
      topLines(first, {
        style: stdout.style,
        width: stdout.columns(),
        height: undefined,
        history: [],
        stale: undefined,
        footer: undefined,
      }),
    )
    return 0
  }
  await follow(context, client, first)
  return 0
}

/** Refreshes the screen until the user quits. If the daemon does not respond, marks the view as stale and retries. */
async function follow(context: Context, client: Client, first: TopSnapshot): Promise<void> {
  const { clock, stdout } = context
  const quit = new AbortController()
  const history: number[] = []
  let shown = first
  let stale: string | undefined
  const add = (answer: TopSnapshot): void => {
    shown = answer
    history.push(answer.totals.cpus.busy)
    if (history.length > CPU_HISTORY_SAMPLES_MAX) history.shift()
  }
  const options = (): TopOptions => ({
    style: stdout.style,
    width: stdout.columns(),
    height: stdout.rows(),
    history,
    stale,
    footer: FOOTER,
  })
  const paint = (): void => screen.paint(topLines(shown, options()))
  using interrupts = context.onInterrupt(() => quit.abort())
  using screen = openScreen(context, {
    onKey: (key) => {
      if (key === 'q' || key === 'Q' || key === '\x03') quit.abort()
    },
    onResize: paint,
  })
  add(first)
  while (!quit.signal.aborted) {
    paint()
    await sleep(clock, REFRESH_MS, quit.signal).catch(() => undefined)
    if (quit.signal.aborted) break
    try {
      add(await client.call('GET /api/top', TopSnapshot, { signal: quit.signal }))
      stale = undefined
    } catch (error) {
      stale = `not answered since ${timeOfDay(Date.parse(shown.at))}: ${messageOf(error)}`
    }
  }
  void interrupts
}
