/** Buttons for operator actions, which use the same API and permissions as the command line. */
import type { ComponentChildren } from 'preact'
import { useEffect, useState } from 'preact/hooks'
import type { Problem } from '../../wire/api/api.ts'
import { postJson, problemOf } from '../api.ts'
import { later } from '../time.ts'
import type { ApiPath } from '../../wire/routes/route-path.ts'

/** How long a confirmation button waits for the second click. */
const SURE_MS = 4_000

export interface ActionSender {
  /** Posts an action and displays its outcome. Resolves to whether it succeeded. */
  readonly give: <Body>(
    path: ApiPath<unknown, Body>,
    body: NoInfer<Body> | undefined,
    done: string,
  ) => Promise<boolean>
  readonly isBusy: boolean
  /** The success or error message of the last action. */
  readonly outcome: ComponentChildren
}

export function useActionSender(): ActionSender {
  const [isBusy, setBusy] = useState(false)
  const [said, setSaid] = useState<{ readonly done?: string; readonly problem?: Problem }>({})
  useEffect(() => {
    if (said.done === undefined) return undefined
    const timer = later(SURE_MS, () => setSaid({}))
    return () => timer[Symbol.dispose]()
  }, [said])
  return {
    isBusy,
    async give(path, body, done) {
      setBusy(true)
      setSaid({})
      try {
        await postJson(path, body)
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
  /** Confirmation label for an irreversible action, which then requires a second click. */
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
