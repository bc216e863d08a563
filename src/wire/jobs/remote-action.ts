/**
 * What workers know about actions of the Remote Execution API. Such an action is an ordinary derivation whose script
 * (gateway/reapi/action-script.ts) works on any worker. A worker that recognises it does three things more:
 *
 * - It mounts the input `inputs` copy-on-write at /build/out and sets INPUTS_MOUNTED_ENV_VAR, so the script copies nothing.
 * - It keeps the output `out` of a failed action, whatever its size.
 * - At the timeout, it first sends SIGTERM to the action's command.
 */
import { BUILD_ROOT, type Action } from './action.ts'

/** Variable with the client's action digest, which makes that digest part of the job key. */
export const ACTION_DIGEST_ENV_VAR = 'mesh_action'
export const INPUTS_MOUNTED_ENV_VAR = 'MESH_OVERLAID'
export const ACTION_INPUTS = `${BUILD_ROOT}/in/inputs`

export const isRemoteAction = ({ env }: Pick<Action, 'env'>): boolean =>
  ACTION_DIGEST_ENV_VAR in env
