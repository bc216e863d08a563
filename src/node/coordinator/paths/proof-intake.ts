/** Takes the `.drv` files with which members prove the output paths of their jobs. */
import { setImmediate as nextTurn } from 'node:timers/promises'
import type { JobProofs } from '../../../nix/graphs/job-proofs.ts'
import type { ProveDerivationsRequest } from '../../../wire/jobs/nix-object-messages.ts'

/** The text that is parsed and hashed in one turn of the event loop. */
const CHARS_PER_TURN = 128 * 1024

/** Returns the paths that were asked for, and are not proven. Throws the errors of `JobProofs.add`. */
export async function takeProofs(
  proofs: JobProofs,
  { files, asked }: ProveDerivationsRequest,
): Promise<{ unknown: string[] }> {
  let chars = 0
  for (const { path, text } of files) {
    proofs.add(path, text)
    chars += text.length
    if (chars < CHARS_PER_TURN) continue
    chars = 0
    await nextTurn()
  }
  return { unknown: asked.filter((path) => !proofs.keeps(path)) }
}
