/** Attaches this node to its own scheduler as a child; messages arrive on the next turn of the event loop. */
import { OncePerTurn } from '../../../io/async/once-per-turn.ts'
import type { PeerRecord } from '../../../wire/trust/peer-record.ts'
import type { DesiredMessage } from '../../../wire/work/work-messages.ts'
import { withTags } from '../../trust/link-rules.ts'
import type { OwnNode } from '../../worker/own-node.ts'
import type { Driver } from '../driver/driver.ts'

export interface LocalHandshake {
  readonly mesh: string
  readonly protocols: readonly string[]
  readonly boot: string
}

interface OwnChildDeps {
  readonly driver: Driver
  readonly ownNode: OwnNode
  readonly desired: (peerId: string, seq: number) => DesiredMessage | undefined
  readonly tags: () => readonly string[]
}

export function attachOwnNode(
  { driver, ownNode, desired, tags }: OwnChildDeps,
  self: PeerRecord,
  { mesh, protocols, boot }: LocalHandshake,
): void {
  let seq = 0
  const telling = new OncePerTurn(() => {
    const message = desired(self.peerId, (seq += 1))
    if (message !== undefined) ownNode.take(message)
  })
  driver.attach(self, { mesh, protocols }, boot, { requestDesired: () => telling.ask() })
  ownNode.connect((message) => driver.sync(self.peerId, withTags(message, tags())))
}
