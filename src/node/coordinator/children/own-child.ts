/** Attaches this node to its own scheduler as a child; messages arrive on the next turn of the event loop. */
import { CoalescedTask } from '../../../io/async/coalesced-task.ts'
import type { PeerRecord } from '../../../wire/trust/peer-record.ts'
import type { DesiredStateMessage } from '../../../wire/work/work-messages.ts'
import { withTags } from '../../trust/link-rules.ts'
import type { LocalWorkerLink } from '../../machine/local-worker-link.ts'
import type { SchedulerDriver } from '../driver/driver.ts'

export interface LocalHandshake {
  readonly mesh: string
  readonly protocols: readonly string[]
  readonly boot: string
}

interface OwnChildDeps {
  readonly driver: SchedulerDriver
  readonly localWorker: LocalWorkerLink
  readonly desired: (peerId: string, seq: number) => DesiredStateMessage | undefined
  readonly tags: () => readonly string[]
}

export function attachOwnNode(
  { driver, localWorker, desired, tags }: OwnChildDeps,
  self: PeerRecord,
  { mesh, protocols, boot }: LocalHandshake,
): void {
  let seq = 0
  const telling = new CoalescedTask(() => {
    const message = desired(self.peerId, (seq += 1))
    if (message !== undefined) localWorker.take(message)
  })
  driver.attach(self, { mesh, protocols }, boot, { requestDesired: () => telling.ask() })
  localWorker.connect((message) => driver.sync(self.peerId, withTags(message, tags())))
}
