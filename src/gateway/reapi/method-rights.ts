/** The permission (wire/trust/roles.ts) that each gRPC method requires. */
import type { OperationName } from '../../wire/trust/roles.ts'

/** Required permissions by method name, without the service. Unlisted methods are not served. */
export const METHOD_RIGHTS: Readonly<Record<string, OperationName>> = {
  GetCapabilities: 'look',
  FindMissingBlobs: 'submit',
  BatchUpdateBlobs: 'submit',
  Write: 'submit',
  QueryWriteStatus: 'submit',
  BatchReadBlobs: 'readBlobs',
  GetTree: 'readBlobs',
  Read: 'readBlobs',
  // Needs only the permission of Execute, which gives the same result to anyone who knows the action's digest.
  GetActionResult: 'submit',
  UpdateActionResult: 'submit',
  Execute: 'submit',
  FetchBlob: 'submit',
  // The coordinator separately checks access to another user's operation.
  WaitExecution: 'own',
  GetOperation: 'own',
  CancelOperation: 'own',
}

/** The methods that a client of a named cache may call on that cache, without any role. */
export const CACHE_METHODS: ReadonlySet<string> = new Set([
  'GetCapabilities',
  'FindMissingBlobs',
  'BatchUpdateBlobs',
  'Write',
  'QueryWriteStatus',
  'BatchReadBlobs',
  'GetTree',
  'Read',
  'GetActionResult',
  'UpdateActionResult',
])
