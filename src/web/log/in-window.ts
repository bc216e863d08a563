/** Keeps the log's box inside the browser's window, since a line that the box shows is of no use below the window. */
import type { RefObject } from 'preact'
import { useLayoutEffect, useRef, useState } from 'preact/hooks'

/** Must match `scroll-margin-bottom` of `.lines` in the style sheet. */
const MARGIN_PX = 16
/** The box may always take this part of the window. If less is left below the cards, the page scrolls. */
const WINDOW_RATIO_MIN = 0.4

interface BoxInWindow {
  /** The inner height of the box. */
  readonly seenPx: number
  /** Scrolls the page to the box, and keeps it there until the user scrolls away. */
  readonly reveal: () => void
}

/** Limits the box to the room that the window has left. `isWanted` reveals it from the start. */
export function useBoxInWindow(box: RefObject<HTMLElement | null>, isWanted: boolean): BoxInWindow {
  const [seenPx, setSeen] = useState(innerHeight)
  const isHeld = useRef(isWanted)
  const place = (): void => {
    const element = box.current
    if (element === null) return
    const roomPx = innerHeight - (element.getBoundingClientRect().top + scrollY) - MARGIN_PX
    element.style.maxHeight = `${Math.floor(Math.max(roomPx, innerHeight * WINDOW_RATIO_MIN))}px`
    setSeen(element.clientHeight)
    if (isHeld.current) element.scrollIntoView({ block: 'nearest' })
  }
  useLayoutEffect(place)
  useLayoutEffect(() => {
    const onScroll = (): void => {
      if (box.current === null) return
      const { top, bottom } = box.current.getBoundingClientRect()
      isHeld.current &&= top >= 0 && bottom <= innerHeight - MARGIN_PX + 1
    }
    // Cards above the box load later. A change of size inside the observer's callback would be reported as a loop.
    const growth = new ResizeObserver(() => requestAnimationFrame(place))
    growth.observe(document.body)
    addEventListener('resize', place)
    addEventListener('scroll', onScroll, { passive: true })
    return () => {
      growth.disconnect()
      removeEventListener('resize', place)
      removeEventListener('scroll', onScroll)
    }
  }, [])
  return {
    seenPx,
    reveal() {
      isHeld.current = true
      place()
    },
  }
}
