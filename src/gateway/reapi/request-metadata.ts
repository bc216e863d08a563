/** Parses the `RequestMetadata` header, in which a client describes itself and its action. */
import type { IncomingHttpHeaders } from 'node:http2'
import { DerivationName } from '../../wire/core/names.ts'
import { Message } from '../grpc/protobuf.ts'
import { isAsciiOnlyClient } from './ascii-only.ts'
import { REAPI_PACKAGE } from './messages.ts'
import * as proto from './fields.ts'

const HEADER = `${REAPI_PACKAGE}.requestmetadata-bin`
const LABEL = /^\/\/.*$/s
const HEADER_CHARS_MAX = 8 * 1024
const NAME_CHARS_MAX = 256
/** Matches the names of the BuildBox tools, to which users may add a suffix. */
const BUILDBOX = /^(?:recc|trexe)\b/
/**
 * Matches BuildBox's trexe client, whose actions each get their own request: they may run unattended for days, and an
 * open request cannot survive several minutes of this node's downtime.
 */
const TREXE = /^trexe\b/
/** Maximum length of a job name's prefix. With its unique suffix, the name must fit in 128 characters. */
const JOB_CHARS_MAX = 116

export interface ClientMetadata {
  /** The name of the derivation: `CppCompile`. */
  readonly derivation: string
  /** The name of the request: `//app:main (CppCompile)`. */
  readonly request: string
  /** The prefix of the job's name in an invocation's request: `app_main.CppCompile`. */
  readonly job: string
  /** The name of the invocation's request: tool and invocation ID. Undefined if each action gets its own request. */
  readonly invocation: string | undefined
  /** Whether the client garbles other text. */
  readonly isAsciiOnly: boolean
  /** Whether output directories must exist before the action runs, as Bazel's rules expect. */
  readonly makesDirectories: boolean
  /** Whether the client cancels explicitly, as the BuildBox tools do. Other clients just disconnect. */
  readonly cancelsByCall: boolean
}

export function parseClientMetadata(headers: IncomingHttpHeaders): ClientMetadata {
  const { tool, version, mnemonic, target: label, invocation } = metadataIn(headers)
  const kind = DerivationName.safeParse(mnemonic).data
  const derivation = kind ?? 'action'
  const request = label === '' ? derivation : kind === undefined ? label : `${label} (${kind})`
  const place = label.replaceAll(/[^\w.+-]+/g, '_')
  // Keep the end of a long label, which is its most specific part.
  const job = `${place}.${derivation}`.slice(-JOB_CHARS_MAX).replace(/^[_.-]+/, '')
  const isGrouped = invocation !== '' && !TREXE.test(tool)
  return {
    derivation,
    request: asName(request),
    job: job || 'action',
    invocation: isGrouped ? asName(`${tool.slice(0, 64)} ${invocation}`.trim()) : undefined,
    isAsciiOnly: isAsciiOnlyClient(tool, version),
    makesDirectories: tool === 'bazel',
    cancelsByCall: BUILDBOX.test(tool),
  }
}

const asName = (words: string): string =>
  words.replaceAll('\0', '').slice(0, NAME_CHARS_MAX).toWellFormed()

const NOTHING = { tool: '', version: '', invocation: '', mnemonic: '', target: '' }

/** Parses the metadata header. It is optional, so a missing or malformed one yields empty fields. */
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
      // The Please build system puts the label in `action_id`, where other clients put a digest.
      target:
        metadata.get(proto.REQUEST_METADATA.targetId) ||
        (LABEL.exec(metadata.get(proto.REQUEST_METADATA.actionId))?.[0] ?? ''),
    }
  } catch {
    return NOTHING
  }
}
