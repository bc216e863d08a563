/** What a client tells of itself and of an action beside it. */
import type { IncomingHttpHeaders } from 'node:http2'
import { DerivationName } from '../../wire/core/names.ts'
import { Message } from '../grpc/protobuf.ts'
import { textOf, type ClientText } from './client-text.ts'
import { API } from './messages.ts'
import * as proto from './fields.ts'

const HEADER = `${API}.requestmetadata-bin`
const LABEL = /^\/\/.*$/s
const HEADER_CHARS_MAX = 8 * 1024
const NAME_CHARS_MAX = 256
/** Names of these tools, to which their users may add something. */
const BUILDBOX = /^(?:recc|trexe)\b/
/** Its actions may run for days without a client, and an open request ends when this node is down for minutes. */
const TREXE = /^trexe\b/
/** Of a job's name, which has at most 128 characters with its unique ending. */
const JOB_CHARS_MAX = 116

export interface Caller {
  /** The name of the derivation: `CppCompile`. */
  readonly derivation: string
  /** The name of the request: `//app:main (CppCompile)`. */
  readonly request: string
  /** How the name of a job begins in the request of an invocation: `app_main.CppCompile`. */
  readonly job: string
  /** The name of that request: the tool and its id of the invocation. Undefined if each action gets a request. */
  readonly invocation: string | undefined
  readonly text: ClientText
  /** Bazel makes the directories that an action is to fill before it runs one, and its rules count on that. */
  readonly makesDirectories: boolean
  /** The tools of BuildBox cancel an action that they no longer want; others hang up, as one may that comes back later. */
  readonly cancelsByCall: boolean
}

export function callerOf(headers: IncomingHttpHeaders): Caller {
  const { tool, version, mnemonic, target, invocation } = metadataIn(headers)
  const writing = textOf({ tool, version })
  const kind = DerivationName.safeParse(mnemonic).data
  const derivation = kind ?? 'action'
  const label = writing.read(target)
  const request = label === '' ? derivation : kind === undefined ? label : `${label} (${kind})`
  const place = label.replaceAll(/[^\w.+-]+/g, '_')
  // The end of a label tells more than its beginning.
  const job = `${place}.${derivation}`.slice(-JOB_CHARS_MAX).replace(/^[_.-]+/, '')
  const isGrouped = invocation !== '' && !TREXE.test(tool)
  return {
    derivation,
    request: asName(request),
    job: job || 'action',
    invocation: isGrouped ? asName(`${tool.slice(0, 64)} ${invocation}`.trim()) : undefined,
    text: writing,
    makesDirectories: tool === 'bazel',
    cancelsByCall: BUILDBOX.test(tool),
  }
}

const asName = (words: string): string =>
  words.replaceAll('\0', '').slice(0, NAME_CHARS_MAX).toWellFormed()

const NOTHING = { tool: '', version: '', invocation: '', mnemonic: '', target: '' }

/** Clients need not send it, and what they send is no reason to refuse an action. */
function metadataIn(headers: IncomingHttpHeaders): typeof NOTHING {
  const header = headers[HEADER]
  if (typeof header !== 'string' || header.length > HEADER_CHARS_MAX) return NOTHING
  try {
    const metadata = new Message(Buffer.from(header, 'base64'))
    const tool = metadata.get(proto.REQUEST_METADATA.toolDetails)
    return {
      tool: tool?.get(proto.TOOL_DETAILS.toolName) ?? '',
      version: tool?.get(proto.TOOL_DETAILS.toolVersion) ?? '',
      invocation: metadata.get(proto.REQUEST_METADATA.toolInvocationId),
      mnemonic: metadata.get(proto.REQUEST_METADATA.actionMnemonic),
      // Please has its label in the place for the name of the action, where others have a digest.
      target:
        metadata.get(proto.REQUEST_METADATA.targetId) ||
        (LABEL.exec(metadata.get(proto.REQUEST_METADATA.actionId))?.[0] ?? ''),
    }
  } catch {
    return NOTHING
  }
}
