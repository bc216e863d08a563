/** What a client tells of itself and of an action beside it. */
import type { IncomingHttpHeaders } from 'node:http2'
import { DerivationName } from '../../wire/names.ts'
import { Message, part, text } from '../grpc/protobuf.ts'
import { textOf, type ClientText } from './client-text.ts'
import { API } from './messages.ts'

const HEADER = `${API}.requestmetadata-bin`
const METADATA = { tool: part(1), action: text(2), mnemonic: text(5), target: text(6) }
const TOOL = { name: text(1), version: text(2) }
const LABEL = /^\/\/.*$/s
const HEADER_CHARS_MAX = 8 * 1024
const NAME_CHARS_MAX = 256
/** Names of these tools, to which their users may add something. */
const BUILDBOX = /^(?:recc|trexe)\b/

export interface Caller {
  /** The name of the derivation: `CppCompile`. */
  readonly derivation: string
  /** The name of the request: `//app:main (CppCompile)`. */
  readonly request: string
  readonly text: ClientText
  /** Bazel makes the directories that an action is to fill before it runs one, and its rules count on that. */
  readonly makesDirectories: boolean
  /** The tools of BuildBox cancel an action that they no longer want; others hang up, as one may that comes back later. */
  readonly cancelsByCall: boolean
}

export function callerOf(headers: IncomingHttpHeaders): Caller {
  const { tool, version, mnemonic, target } = metadataIn(headers)
  const writing = textOf({ tool, version })
  const kind = DerivationName.safeParse(mnemonic).data
  const derivation = kind ?? 'action'
  const label = writing.read(target)
  const request = label === '' ? derivation : kind === undefined ? label : `${label} (${kind})`
  return {
    derivation,
    request: request.slice(0, NAME_CHARS_MAX),
    text: writing,
    makesDirectories: tool === 'bazel',
    cancelsByCall: BUILDBOX.test(tool),
  }
}

const NOTHING = { tool: '', version: '', mnemonic: '', target: '' }

/** Clients need not send it, and what they send is no reason to refuse an action. */
function metadataIn(headers: IncomingHttpHeaders): typeof NOTHING {
  const header = headers[HEADER]
  if (typeof header !== 'string' || header.length > HEADER_CHARS_MAX) return NOTHING
  try {
    const metadata = new Message(Buffer.from(header, 'base64'))
    const tool = metadata.get(METADATA.tool)
    return {
      tool: tool?.get(TOOL.name) ?? '',
      version: tool?.get(TOOL.version) ?? '',
      mnemonic: metadata.get(METADATA.mnemonic),
      // Please has its label in the place for the name of the action, where others have a digest.
      target:
        metadata.get(METADATA.target) || (LABEL.exec(metadata.get(METADATA.action))?.[0] ?? ''),
    }
  } catch {
    return NOTHING
  }
}
