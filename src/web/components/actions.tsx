/** Buttons for operator actions, which use the same API and permissions as the command line. */
import type { ComponentChildren } from 'preact'
import { useEffect, useState } from 'preact/hooks'
import type { Problem } from '../../wire/api/api.ts'
import { isConnectionError, postJson, problemOf } from '../api.ts'
import { useConnection } from '../live.ts'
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

interface Outcome {
  readonly done?: string
  readonly problem?: Problem
  /** Whether the problem is only that the node did not answer, which ends when the node is back. */
  readonly isUnanswered?: boolean
}

export function useActionSender(): ActionSender {
  const [isBusy, setBusy] = useState(false)
  const [said, setSaid] = useState<Outcome>({})
  const { isLive } = useConnection()
  const isPassing = said.done !== undefined || (said.isUnanswered === true && isLive)
  useEffect(() => {
    if (!isPassing) return undefined
    const timer = later(SURE_MS, () => setSaid({}))
    return () => timer[Symbol.dispose]()
  }, [said, isPassing])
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
        const problem = problemOf(error)
        setSaid({ problem, isUnanswered: problem.code === '' && isConnectionError(error) })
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
      // Neither a held key nor a double click is a confirmation.
      onKeyDown={(event) => {
        if (isAsked && event.repeat && event.key === 'Enter') event.preventDefault()
      }}
      onClick={({ detail: clickCount }) => {
        if (sure !== undefined && clickCount > 1) return
        if (sure === undefined || isAsked) onClick()
        setAsked(sure !== undefined && !isAsked)
      }}
    >
      {isAsked ? sure : children}
    </button>
  )
}
