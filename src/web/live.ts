/** Answers of the API that stay true: one stream of events for all that a page watches, which goes on where it was. */
import { useEffect, useMemo, useState } from 'preact/hooks'
import { answerOf } from '../views/rows.ts'
import type { Problem } from '../wire/api/api.ts'
import { ask, problemOf, toLogin } from './api.ts'
import { every, later, now } from './time.ts'

/** The node says something at least each ten seconds. */
const SILENT_MS = 15_000
/** A timer that comes so late: the machine has slept. */
const SLEPT_MS = 4_000
const RETRY_MS = 1_000

interface News {
  readonly watch: number
  readonly whole: boolean
  /** `!` is there while the question has no answer. */
  readonly rows: Readonly<Record<string, unknown>> & { readonly '!'?: Problem }
  readonly gone: readonly string[]
  /** The rest follows: until it is there, this is no answer. */
  readonly more: boolean
}

/** What the bar at the top says. */
export interface Connection {
  readonly isLive: boolean
  /** When something was heard last. */
  readonly atMs: number
}

let connection: Connection = { isLive: true, atMs: now() }
const listeners = new Set<(connection: Connection) => void>()

function tell(isLive: boolean): void {
  const isSame = connection.isLive === isLive
  connection = { isLive, atMs: isLive ? now() : connection.atMs }
  if (!isSame) for (const listener of listeners) listener(connection)
}

export function useConnection(): Connection {
  const [current, setCurrent] = useState(connection)
  useEffect(() => {
    listeners.add(setCurrent)
    return () => void listeners.delete(setCurrent)
  }, [])
  return current
}

/** Of questions that no part of the page asks any more: whoever goes back sees them at once. */
const KEPT_MAX = 12

interface Watcher {
  readonly paths: readonly string[]
  readonly onNews: () => void
}

/**
 * The one stream of the page. A browser opens no more than six connections to a node for all its windows together, so a
 * page has one for all its parts, and none while nobody looks at it: one that was opened in the background asks once.
 */
class Stream {
  readonly #watchers = new Set<Watcher>()
  readonly #known = new Map<string, Known>()
  /** What the open connection was asked, in its order. */
  #asked: readonly string[] = []
  #source: EventSource | undefined
  #retry: Disposable | undefined
  #heardMs = now()
  readonly #changed = new Set<string>()
  #hasBegun = false
  #isDue = false

  answered(path: string): Answered | undefined {
    return this.#known.get(path)?.answered
  }

  watch(watcher: Watcher): Disposable {
    this.#begin()
    this.#watchers.add(watcher)
    this.#askSoon()
    return {
      [Symbol.dispose]: () => {
        this.#watchers.delete(watcher)
        this.#askSoon()
      },
    }
  }

  #begin(): void {
    if (this.#hasBegun) return
    this.#hasBegun = true
    document.addEventListener('visibilitychange', () => {
      if (document.hidden) this.#close()
      else this.#open()
    })
    addEventListener('online', () => this.#open())
    let tickMs = now()
    every(RETRY_MS, () => {
      const atMs = now()
      const hasSlept = atMs - tickMs > SLEPT_MS
      tickMs = atMs
      if (document.hidden || (!hasSlept && atMs - this.#heardMs <= SILENT_MS)) return
      if (!hasSlept) tell(false)
      this.#open()
    })
  }

  /** Parts of a page come and go together. */
  #askSoon(): void {
    later(0, () => {
      const paths = this.#wanted()
      if (paths.join('\n') !== this.#asked.join('\n')) this.#open()
    })
  }

  #wanted(): string[] {
    return [...new Set([...this.#watchers].flatMap(({ paths }) => paths))]
  }

  #close(): void {
    this.#source?.close()
    this.#source = undefined
    this.#retry?.[Symbol.dispose]()
  }

  #open(): void {
    this.#close()
    this.#heardMs = now()
    this.#asked = this.#wanted()
    if (this.#asked.length === 0 || this.#isDone()) return
    const known = this.#asked.map((path) => this.#find(path))
    this.#forget()
    const query = new URLSearchParams(this.#asked.map((path) => ['watch', path]))
    query.set('after', known.map(({ position }) => position).join(','))
    const source = new EventSource(`/api/live?${query}`)
    this.#source = source
    const heard = (): void => {
      this.#heardMs = now()
      tell(true)
    }
    source.addEventListener('open', heard)
    source.addEventListener('beat', heard)
    source.addEventListener('rows', (event: MessageEvent<string>) => {
      heard()
      for (const [at, position] of event.lastEventId.split(',').entries()) {
        const one = known[at]
        if (one !== undefined) one.position = position
      }
      const news: News = JSON.parse(event.data)
      known[news.watch]?.take(news)
      if (!news.more) this.#tellSoon(this.#asked[news.watch] ?? '')
    })
    source.addEventListener('error', () => {
      if (this.#source !== source) return
      tell(false)
      // An answer that is no stream ends it for good: a login that is over, or a node that is starting.
      if (source.readyState !== EventSource.CLOSED) return
      this.#retry = later(RETRY_MS, () => {
        ask('/api/whoami').then(
          () => this.#open(),
          (error: unknown) => {
            if (problemOf(error).status === 403) toLogin()
            else this.#open()
          },
        )
      })
    })
  }

  /** Marks the entry as most recently used. */
  #find(path: string): Known {
    const known = this.#known.get(path) ?? new Known()
    this.#known.delete(path)
    this.#known.set(path, known)
    return known
  }

  #forget(): void {
    const idle = [...this.#known.keys()].filter((path) => !this.#asked.includes(path))
    for (const path of idle.slice(0, -KEPT_MAX)) this.#known.delete(path)
  }

  /** Answers that come together are drawn once. */
  #tellSoon(path: string): void {
    this.#changed.add(path)
    if (this.#isDue) return
    this.#isDue = true
    later(0, () => {
      this.#isDue = false
      for (const { paths, onNews } of this.#watchers)
        if (paths.some((one) => this.#changed.has(one))) onNews()
      this.#changed.clear()
      if (this.#isDone()) this.#close()
    })
  }

  #isDone(): boolean {
    return document.hidden && this.#asked.every((path) => this.answered(path) !== undefined)
  }
}

const stream = new Stream()

/** What is known of one question. */
class Known {
  readonly #rows = new Map<string, unknown>()
  #problem: Problem | undefined
  /** Up to which event the node has told it. */
  position = ''
  /** The last one that was whole: while more rows are on their way, it still holds. */
  answered: Answered | undefined

  take({ whole, rows, gone, more }: News): void {
    if (whole) this.#rows.clear()
    const { '!': problem, ...others } = rows
    this.#problem = problem ?? (whole || gone.includes('!') ? undefined : this.#problem)
    for (const key of gone) this.#rows.delete(key)
    for (const [key, value] of Object.entries(others)) this.#rows.set(key, value)
    if (more) return
    const answer = this.#rows.size === 0 ? undefined : answerOf(this.#rows)
    this.answered = { answer, problem: this.#problem }
  }
}

interface Answered {
  readonly answer: unknown
  readonly problem: Problem | undefined
}

export interface Live<A> {
  /** Each answer once it is there. */
  readonly answers: Partial<A>
  /** Of the first question that has one. */
  readonly problem: Problem | undefined
}

/** Paths of the API by a name for each answer; `#part,part` at the end of a path leaves out all other properties. */
export function useLive<A extends object>(
  paths: Readonly<Record<keyof A & string, string>>,
): Live<A> {
  const key = JSON.stringify(paths)
  const [, redraw] = useState(0)
  const all = Object.values<string>(paths).map((path) => stream.answered(path))
  useEffect(() => {
    const onNews = (): void => redraw((count) => count + 1)
    const watching = stream.watch({ paths: Object.values(paths), onNews })
    // They may have come since the page was drawn.
    if (Object.values<string>(paths).some((path, at) => stream.answered(path) !== all[at])) onNews()
    return () => watching[Symbol.dispose]()
  }, [key])
  return useMemo(() => {
    const answers: Partial<A> = Object.fromEntries(
      Object.keys(paths).map((name, at): unknown[] => [name, all[at]?.answer]),
    )
    return { answers, problem: all.find((one) => one?.problem !== undefined)?.problem }
  }, [key, ...all])
}
