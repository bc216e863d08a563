/** Places of the dashboard: every one has an address, and links between them load nothing. */
import { useEffect, useState } from 'preact/hooks'
import { isPlace } from '../views/places.ts'
import { keepTop, returnToTop, watchTop } from './reading-place.ts'

export interface Place {
  readonly page: string
  /** What the page is about; empty for a list. */
  readonly id: string
  readonly query: URLSearchParams
}

function here(): Place {
  const [, page = '', id = ''] = location.pathname.split('/')
  return { page, id: decoded(id), query: new URLSearchParams(location.search) }
}

/** Somebody may have typed it. */
function decoded(text: string): string {
  try {
    return decodeURIComponent(text)
  } catch {
    return text
  }
}

const listeners = new Set<() => void>()

export function go(to: string): void {
  keepTop()
  history.pushState({ topPx: 0 }, '', to)
  returnToTop()
  for (const listener of listeners) listener()
  // As after any link: who has only keys begins at the top, and screen readers tell of the new page.
  document.querySelector('main')?.focus({ preventScroll: true })
}

/** The title of the window, once it is known what the page is about. */
export function useTitle(name: string | undefined): void {
  useEffect(() => {
    if (name !== undefined) document.title = `${name} · mesh`
  }, [name])
}

/** Replaces what is asked for of this place, which is no step back. `hash` is the part of the page, such as `#L7`. */
export function setQuery(changes: Readonly<Record<string, string>>, hash = ''): void {
  const query = new URLSearchParams(location.search)
  for (const [name, value] of Object.entries(changes))
    if (value === '') query.delete(name)
    else query.set(name, value)
  const text = query.toString()
  const asked = text === '' ? '' : `?${text}`
  history.replaceState(history.state, '', `${location.pathname}${asked}${hash}`)
  for (const listener of listeners) listener()
}

export function usePlace(): Place {
  const [place, setPlace] = useState(here)
  useEffect(() => {
    const onChange = (): void => setPlace(here())
    const onReturn = (): void => {
      onChange()
      returnToTop()
    }
    const onClick = (event: MouseEvent): void => {
      const link = event.target instanceof Element ? event.target.closest('a') : null
      const isPlain = event.button === 0 && !event.metaKey && !event.ctrlKey && !event.shiftKey
      if (link === null || !isPlain || event.defaultPrevented) return
      if (link.origin !== location.origin || !isPlace(link.pathname) || link.target !== '') return
      const path = link.pathname + link.search
      // A place on this page, which the browser finds.
      if (link.hash !== '' && path === location.pathname + location.search) return
      event.preventDefault()
      go(path + link.hash)
    }
    listeners.add(onChange)
    const watch = watchTop()
    addEventListener('popstate', onReturn)
    document.addEventListener('click', onClick)
    return () => {
      listeners.delete(onChange)
      removeEventListener('popstate', onReturn)
      watch[Symbol.dispose]()
      document.removeEventListener('click', onClick)
    }
  }, [])
  return place
}
