/** Basic components shared by all pages. */
import { createContext, Fragment, type ComponentChildren } from 'preact'
import { useContext, useEffect, useState } from 'preact/hooks'
import { CurrentUserContext, readsOnlyBuilds } from '../current-user.ts'
import { formatDuration, plural } from '../../base/units.ts'
import type { Problem, RequestView } from '../../wire/api/api.ts'
import { every, now } from '../time.ts'

interface With {
  readonly children?: ComponentChildren
}

/** True in a standalone report file, which has no node to link to. */
export const StandaloneReportContext = createContext(false)

export function Link({
  to,
  children,
  ...more
}: With & { readonly to: string; readonly class?: string }) {
  const isDenied =
    readsOnlyBuilds(useContext(CurrentUserContext)) && /^\/(?:nodes|queue|caches)\b/.test(to)
  if (useContext(StandaloneReportContext) || isDenied) return <span {...more}>{children}</span>
  return (
    <a href={to} {...more}>
      {children}
    </a>
  )
}

/** Renders a name that wraps preferably after dots, slashes and underscores. */
export const WrappableName = ({ text }: { readonly text: string }) => (
  <>
    {text.split(/(?<=[./_])/).map((part, at) => (
      <Fragment key={at}>
        {at > 0 && <wbr />}
        {part}
      </Fragment>
    ))}
  </>
)

/** Shows a state as coloured text, so that it does not rely on colour alone. */
export const StateBadge = ({ state }: { readonly state: string }) => (
  <span class={`state state-${state}`}>{state}</span>
)

export function Card({
  title,
  aside,
  children,
  class: name = '',
}: With & {
  readonly title?: ComponentChildren
  readonly aside?: ComponentChildren
  readonly class?: string
}) {
  return (
    <section class={`card ${name}`}>
      {(title !== undefined || aside !== undefined) && (
        <header>
          <h2>{title}</h2>
          {aside}
        </header>
      )}
      {children}
    </section>
  )
}

export const EmptyState = ({ children }: With) => <p class="empty">{children}</p>

export const Loading = () => (
  <p class="empty" role="status">
    Loading…
  </p>
)

/** Placeholder page shown while data is loading or after an error. */
export const PagePlaceholder = ({
  title,
  problem,
}: {
  readonly title: string
  readonly problem: Problem | undefined
}) => (
  <>
    <h1>{title}</h1>
    {problem === undefined ? <Loading /> : <ProblemNote problem={problem} />}
  </>
)

export const ProblemNote = ({ problem }: { readonly problem: Problem }) => (
  <div class="problem" role="alert">
    <b>{problem.detail}</b>
    {problem.hints.map((hint) => (
      <p key={hint}>{hint}</p>
    ))}
    {problem.code !== '' && <small>{problem.code}</small>}
  </div>
)

/** Returns the current time, re-rendering every second. */
export function useNow(): number {
  const [nowMs, setNow] = useState(now)
  useEffect(() => {
    const ticks = every(1000, () => setNow(now()))
    return () => ticks[Symbol.dispose]()
  }, [])
  return nowMs
}

const DAY_MS = 86_400_000
const exact = new Intl.DateTimeFormat(undefined, {
  dateStyle: 'medium',
  timeStyle: 'medium',
  hourCycle: 'h23',
})
const clock = (seconds: '2-digit' | undefined): Intl.DateTimeFormat =>
  new Intl.DateTimeFormat(undefined, {
    hour: '2-digit',
    minute: '2-digit',
    hourCycle: 'h23',
    ...(seconds === undefined ? {} : { second: seconds }),
  })
/** Time formats: `14:05` for `HH_MM_FORMAT`, and `14:05:30` for `HH_MM_SS_FORMAT`. */
export const HH_MM_FORMAT = clock(undefined)
export const HH_MM_SS_FORMAT = clock('2-digit')

export function TimeAgo({ atMs }: { readonly atMs: number }) {
  const agoMs = Math.max(0, useNow() - atMs)
  const text =
    agoMs < 2_000
      ? 'now'
      : agoMs > 30 * DAY_MS
        ? exact.format(atMs)
        : `${formatDuration(agoMs).replace(/(?<=[mhd])\d.*$/, '')} ago`
  return (
    <time dateTime={new Date(atMs).toISOString()} title={exact.format(atMs)}>
      {text}
    </time>
  )
}

/** Shows a duration, which keeps counting while `toMs` is null. */
export function ElapsedTime({
  fromMs,
  toMs,
}: {
  readonly fromMs: number
  readonly toMs: number | null
}) {
  return toMs === null ? <Running fromMs={fromMs} /> : <>{formatDuration(toMs - fromMs)}</>
}
const Running = ({ fromMs }: { readonly fromMs: number }) => (
  <>{formatDuration(Math.max(0, useNow() - fromMs))}</>
)

export function Meter({
  value,
  max,
  label,
  isPlain = false,
}: {
  readonly value: number
  readonly max: number
  readonly label: string
  /** Whether a full meter is no reason for a warning. */
  readonly isPlain?: boolean
}) {
  const share = max === 0 ? 0 : Math.min(1, value / max)
  return (
    <span
      class={`meter${share > 0.95 && !isPlain ? ' is-full' : ''}`}
      role="meter"
      aria-valuenow={value}
      aria-valuemin={0}
      aria-valuemax={Math.max(max, value, 1)}
      aria-label={label}
    >
      <i style={{ width: `${share * 100}%` }} />
    </span>
  )
}

const PARTS = ['built', 'cached', 'failed', 'cancelled', 'running', 'waiting'] as const

/** Shows a request's job counts as a stacked bar. */
export function Progress({ counts }: Pick<RequestView, 'counts'>) {
  const parts = PARTS.filter((part) => counts[part] > 0)
  const text = `${plural(counts.total, 'job')}: ${parts.map((part) => `${counts[part]} ${part}`).join(', ')}`
  return (
    <span class="progress" role="img" aria-label={text} title={text}>
      {parts.map((part) => (
        <i key={part} class={`part-${part}`} style={{ flexGrow: counts[part] }} />
      ))}
    </span>
  )
}

/** Formats job counts, such as `212 built, 88 cached, 1 failed`. */
export const jobCountsText = (counts: RequestView['counts']): string =>
  PARTS.filter((part) => counts[part] > 0)
    .map((part) => `${counts[part]} ${part}`)
    .join(', ')
