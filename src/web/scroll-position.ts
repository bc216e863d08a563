/**
 * Saves the scroll position in the history entry, and restores it after back navigation or a reload. Browsers do this
 * themselves only for pages whose content is present immediately.
 */
import { later } from './time.ts'

const KEEP_MS = 150
const page = document.documentElement

/** The position being restored. It is reapplied as the page loads, until the user scrolls. */
let held: { readonly topPx: number; placedPx: number } | undefined

function hold(topPx: number | undefined): void {
  held = topPx === undefined ? undefined : { topPx, placedPx: scrollY }
  // Disable scroll anchoring, which would shift the position as content loads above it.
  page.style.overflowAnchor = held === undefined ? '' : 'none'
}

function place(): void {
  if (held === undefined) return
  scrollTo(0, held.topPx)
  held.placedPx = scrollY
}

/** Returns whether the user scrolled, as opposed to the browser clamping the position on a shorter page. */
const isMovedByReader = (placedPx: number): boolean =>
  Math.abs(scrollY - Math.min(placedPx, page.scrollHeight - page.clientHeight)) > 1

/** Saves the scroll position, or the target position if a restore is still in progress. */
export const saveScrollPosition = (): void =>
  history.replaceState({ topPx: held?.topPx ?? scrollY }, '')

export function restoreScrollPosition(): void {
  const state: unknown = history.state
  const isKept = typeof state === 'object' && state !== null && 'topPx' in state
  hold(isKept ? Number(state.topPx) : undefined)
  place()
  // Position 0 is always reachable, so there is no need to wait for content.
  if (held?.topPx === 0) hold(undefined)
}

export function watchScrollPosition(): Disposable {
  let keeping: Disposable | undefined
  const onScroll = (): void => {
    if (held !== undefined && isMovedByReader(held.placedPx)) hold(undefined)
    keeping?.[Symbol.dispose]()
    keeping = later(KEEP_MS, saveScrollPosition)
  }
  const growth = new ResizeObserver(place)
  history.scrollRestoration = 'manual'
  restoreScrollPosition()
  growth.observe(document.body)
  addEventListener('scroll', onScroll, { passive: true })
  return {
    [Symbol.dispose]() {
      growth.disconnect()
      removeEventListener('scroll', onScroll)
    },
  }
}
