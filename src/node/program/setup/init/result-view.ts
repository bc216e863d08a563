/** The final output of `mesh-node init`: the equivalent command, the systemd unit and next steps. */
import { hasUrlCredentials } from '../../../config/url-credentials.ts'
import type { ProposedSetting } from '../proposals/proposal.ts'
import type { ServiceUnit } from '../service-unit.ts'
import type { NextStep } from './next-steps.ts'
import { indented } from './settings-toml.ts'

export interface InitResult {
  readonly path: string
  readonly toml: string
  /** The equivalent shell command, wrapped with backslashes. */
  readonly command: string
  readonly proposals: readonly ProposedSetting[]
  readonly next: readonly NextStep[]
  readonly unit: ServiceUnit | undefined
}

export function initResultJson({ command, unit, ...rest }: InitResult): string {
  const told = {
    v: 1,
    ...rest,
    command: command.replaceAll(/ \\\n */g, ' '),
    ...(unit === undefined ? {} : { unit }),
  }
  return `${JSON.stringify(told)}\n`
}

export function initResultText(
  { path, toml, command, next, unit }: InitResult,
  options: { readonly isTomlShown: boolean },
): string {
  const width = Math.max(...next.map(({ what }) => what.length))
  return [
    ...(options.isTomlShown ? [toml] : []),
    `wrote ${path}${hasUrlCredentials(toml) ? ', which holds a password: other users cannot read it' : ''}`,
    '',
    'The same without questions:',
    indented(command),
    ...(unit === undefined ? [] : ['', `${unit.path}:`, indented(unit.text)]),
    ...(unit?.commands ?? []).map((line) => `  ${line}`),
    '',
    'Next',
    ...next.map(({ what, command: text }) => `  ${what.padEnd(width)}  ${text}`),
    '',
  ].join('\n')
}
