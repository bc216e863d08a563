/**
 * Routes the updates of builds on a node with parents. A build that spans an outage of the root has a request there, and
 * may have another at this node. Both need its verdict, which the client does not stay to repeat.
 */
import { BoundedMap } from '../../base/bounded-map.ts'
import { requestsNamed } from '../../scheduler/state/destination.ts'
import { parseWith } from '../../wire/codec/cbor.ts'
import { BuildUpdate, isInvocationTitle, TokenBuildUpdate } from '../../wire/jobs/build-details.ts'
import type { ApiResponse } from '../../wire/work/work-messages.ts'
import type { ApiCall } from './calls/coordinator.ts'
import type { LocalCoordinator } from './local-coordinator.ts'

const KEPT_VERDICTS_MAX = 100
const Update = BuildUpdate.or(TokenBuildUpdate.transform(({ update }) => update))

interface Deps {
  readonly local: Pick<LocalCoordinator, 'answer' | 'ownsRequest' | 'driver'>
  /** Never rejects. */
  readonly askUp: (call: ApiCall) => Promise<ApiResponse>
}

export const isBuildUpdate = ({ verb, path }: ApiCall): boolean =>
  verb === 'POST' && /^\/api\/(?:token-)?builds$/.test(path)

const isUndelivered = ({ status }: ApiResponse): boolean => status >= 500 || status === 429

export class BuildUpdateRouter {
  readonly #deps: Deps
  readonly #kept = new BoundedMap<string, ApiCall>(KEPT_VERDICTS_MAX)
  #isResending = false

  constructor(deps: Deps) {
    this.#deps = deps
  }

  /** Returns the root's response, so that a node below also learns of an undelivered verdict. */
  async answer(call: ApiCall): Promise<ApiResponse> {
    const update = updateIn(call)
    if (update !== undefined && this.#isCoordinatedHere(update)) await this.#deps.local.answer(call)
    const response = await this.#deps.askUp(call)
    // Only the node that signs a call can repeat it later.
    if (update?.verdict === undefined || call.by.proof !== undefined) return response
    const key = `${update.id} ${call.by.principal?.user}`
    if (isUndelivered(response)) this.#kept.setNewest(key, call)
    else this.#kept.delete(key)
    return response
  }

  /** Sends the kept verdicts, and stops at the first that does not arrive. Never rejects. */
  async resend(): Promise<void> {
    if (this.#isResending) return
    this.#isResending = true
    for (const [key, call] of this.#kept) {
      if (isUndelivered(await this.#deps.askUp(call))) break
      if (this.#kept.get(key) === call) this.#kept.delete(key)
    }
    this.#isResending = false
  }

  #isCoordinatedHere({ id, title }: BuildUpdate): boolean {
    const { local } = this.#deps
    if (!isInvocationTitle(title)) return local.ownsRequest(id)
    return requestsNamed(local.driver.scheduler.state, title).length > 0
  }
}

/** Returns undefined for a malformed body, whose error the root reports. */
function updateIn({ body }: ApiCall): BuildUpdate | undefined {
  try {
    return parseWith(Update, JSON.parse(body), 'build')
  } catch {
    return undefined
  }
}
