/**
 * How far down a page was read is kept in its entry of the history, and the page returns there after "back" or a reload.
 * Browsers do this themselves only for pages that are whole at once.
 */
import { later } from './time.ts'

const KEEP_MS = 150
const page = document.documentElement

/** Set from the return to a page until the reader scrolls. The page grows meanwhile, however late its answers come. */
let held: { readonly topPx: number; placedPx: number } | undefined

function hold(topPx: number | undefined): void {
  held = topPx === undefined ? undefined : { topPx, placedPx: scrollY }
  // The browser would follow what it shows when more comes above it.
  page.style.overflowAnchor = held === undefined ? '' : 'none'
}

function place(): void {
  if (held === undefined) return
  scrollTo(0, held.topPx)
  held.placedPx = scrollY
}

/** A page that has become shorter is moved to its end by the browser, and not by the reader. */
const isMovedByReader = (placedPx: number): boolean =>
  Math.abs(scrollY - Math.min(placedPx, page.scrollHeight - page.clientHeight)) > 1

/** A page that is still on its way back keeps the place that it is going to. */
export const keepTop = (): void => history.replaceState({ topPx: held?.topPx ?? scrollY }, '')

export function returnToTop(): void {
  const state: unknown = history.state
  const isKept = typeof state === 'object' && state !== null && 'topPx' in state
  hold(isKept ? Number(state.topPx) : undefined)
  place()
  // Every page is tall enough for its top.
  if (held?.topPx === 0) hold(undefined)
}

export function watchTop(): Disposable {
  let keeping: Disposable | undefined
  const onScroll = (): void => {
    if (held !== undefined && isMovedByReader(held.placedPx)) hold(undefined)
    keeping?.[Symbol.dispose]()
    keeping = later(KEEP_MS, keepTop)
  }
  const growth = new ResizeObserver(place)
  history.scrollRestoration = 'manual'
  returnToTop()
  growth.observe(document.body)
  addEventListener('scroll', onScroll, { passive: true })
  return {
    [Symbol.dispose]() {
      growth.disconnect()
      removeEventListener('scroll', onScroll)
    },
  }
}
