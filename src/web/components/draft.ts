/** Keeps what a user enters into a field that shows a live value. Each redraw would otherwise put that value back. */
import type { TargetedEvent } from 'preact'
import { useState } from 'preact/hooks'

interface Draft {
  readonly text: string
  /** The live value at the time when the text was committed. The text is shown until that value changes. */
  readonly replaces?: string
}

interface DraftProps {
  readonly value: string
  readonly onInput: (event: TargetedEvent<HTMLInputElement>) => void
  readonly onChange: (event: TargetedEvent<HTMLInputElement>) => void
  readonly onBlur: () => void
}

/** Has the browser say what is wrong with a number that is missing or outside the field's limits. */
function isValid(field: HTMLInputElement): boolean {
  field.required ||= field.type === 'number'
  return field.reportValidity()
}

/** Returns the props for an input element. `commit` returns whether the text was accepted. */
export function useInputDraft(
  live: string,
  commit: (field: HTMLInputElement) => boolean | Promise<boolean>,
): DraftProps {
  const [draft, setDraft] = useState<Draft>()
  if (draft?.replaces !== undefined && draft.replaces !== live) setDraft(undefined)
  const send = async (field: HTMLInputElement): Promise<void> => {
    const sent: Draft = { text: field.value, replaces: live }
    setDraft(sent)
    if (!isValid(field)) return
    if (!(await commit(field))) setDraft((now) => (now === sent ? undefined : now))
  }
  return {
    value: draft?.text ?? live,
    onInput: ({ currentTarget }) => setDraft({ text: currentTarget.value }),
    onChange: ({ currentTarget }) => void send(currentTarget),
    // Discard the edit on blur, since browsers fire no change event if the user restored the original text.
    onBlur: () => setDraft((now) => (now?.replaces === undefined ? undefined : now)),
  }
}
