/** Rejects actions that require file times, modes or other node properties, which mesh trees cannot store. */
import { MeshError } from '../../base/errors.ts'
import type { Message } from '../grpc/protobuf.ts'
import * as proto from './fields.ts'

/** Properties that can be ignored. Bazel uses this one to mark the inputs of persistent workers. */
const HINTS: readonly string[] = ['bazel_tool_input']

/** Throws MESH0210 for unsupported properties. `mode` is the mode that the file will actually have. */
export function checkNodeProperties(
  properties: Message | undefined,
  { name, mode }: { readonly name: string; readonly mode: number },
): void {
  if (properties === undefined) return
  const asked = properties
    .get(proto.NODE_PROPERTIES.properties)
    .map((pair) => pair.get(proto.NODE_PROPERTY.name))
  if (properties.get(proto.NODE_PROPERTIES.mtime) !== undefined) asked.push('mtime')
  const unixMode =
    properties.get(proto.NODE_PROPERTIES.unixMode)?.get(proto.UINT32_VALUE.value) ?? mode
  if ((unixMode & 0o7777) !== mode) asked.push('unix_mode')
  const refused = asked.filter((property) => !HINTS.includes(property))
  if (refused.length > 0) throw unsupportedPropertiesError(`node_properties of ${name}`, refused)
}

export const unsupportedPropertiesError = (
  field: string,
  properties: readonly string[],
): MeshError =>
  new MeshError(
    'MESH0210',
    `${field} has ${properties.join(', ')}; this server supports no node properties, so configure the client to leave them out`,
  )
