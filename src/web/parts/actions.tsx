/** Buttons that give orders: the same as the command line gives, with the same rules. */
import type { ComponentChildren } from 'preact'
import { useEffect, useState } from 'preact/hooks'
import type { Problem } from '../../wire/api/api.ts'
import { order, problemOf } from '../api.ts'
import { later } from '../time.ts'

/** For so long a button that asks once more waits for the second click. */
const SURE_MS = 4_000

export interface Orders {
  /** Sends it, and shows what came of it. Resolves with whether it was obeyed. */
  readonly give: (path: string, body?: object, done?: string) => Promise<boolean>
  readonly isBusy: boolean
  /** What is said after the last order. */
  readonly outcome: ComponentChildren
}

export function useOrders(): Orders {
  const [isBusy, setBusy] = useState(false)
  const [said, setSaid] = useState<{ readonly done?: string; readonly problem?: Problem }>({})
  useEffect(() => {
    if (said.done === undefined) return undefined
    const timer = later(SURE_MS, () => setSaid({}))
    return () => timer[Symbol.dispose]()
  }, [said])
  return {
    isBusy,
    async give(path, body = {}, done = 'done') {
      setBusy(true)
      setSaid({})
      try {
        await order(path, body)
        setSaid({ done })
        return true
      } catch (error) {
        setSaid({ problem: problemOf(error) })
        return false
      } finally {
        setBusy(false)
      }
    },
    outcome: (
      <span class="outcome" role="status">
        {said.done}
        {said.problem !== undefined && (
          <span class="bad">
            {said.problem.detail}
            {said.problem.hints.length > 0 && ` (${said.problem.hints.join('; ')})`}
          </span>
        )}
      </span>
    ),
  }
}

export function Button({
  onClick,
  children,
  isBusy,
  sure,
}: {
  readonly onClick: () => void
  readonly children: ComponentChildren
  readonly isBusy?: boolean
  /** For what cannot be taken back: the second click does it. */
  readonly sure?: string
}) {
  const [isAsked, setAsked] = useState(false)
  useEffect(() => {
    if (!isAsked) return undefined
    const timer = later(SURE_MS, () => setAsked(false))
    return () => timer[Symbol.dispose]()
  }, [isAsked])
  return (
    <button
      type="button"
      disabled={isBusy}
      class={isAsked ? 'is-sure' : ''}
      onClick={() => {
        if (sure === undefined || isAsked) onClick()
        setAsked(sure !== undefined && !isAsked)
      }}
    >
      {isAsked ? sure : children}
    </button>
  )
}
