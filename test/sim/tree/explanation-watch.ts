/** Checks that what `mesh why` and `mesh status` would say in a state of the simulation passes through its wire schema. */
import type { z } from 'zod'
import { requestView } from '../../../src/scheduler/explain/request-view.ts'
import { jobView, waitExplanationView } from '../../../src/scheduler/explain/views.ts'
import {
  JobView,
  JobWaitExplanation,
  RequestView,
  SubtreeWaitExplanation,
} from '../../../src/wire/api/api.ts'
import type { Machine } from './machine.ts'
import type { TreeWorld } from './world.ts'

export class ExplanationWatch {
  /** The number of explanations of each class. */
  readonly counts: Record<string, number> = {}
  readonly #world: TreeWorld
  readonly #every: number
  #lookCount = 0

  /** Only one of `every` events is checked, since an explanation costs more than an event. */
  constructor(world: TreeWorld, every: number) {
    this.#world = world
    this.#every = every
  }

  look({ process, name }: Machine): void {
    if (process === undefined || process.driver.scheduler.state.active.size === 0) return
    this.#lookCount += 1
    if (this.#lookCount % this.#every !== 0) return
    const { scheduler } = process.driver
    const { explainer } = scheduler
    const moment = process.driver.moment()
    // Estimates only sometimes have fractions. With one in the time, each duration that is not rounded shows.
    const time = { ...moment, nowMs: moment.nowMs + 0.25 }
    for (const request of scheduler.state.active) {
      this.#check(name, RequestView, requestView(scheduler, request, name, time))
      for (const step of request.steps.values()) {
        this.#check(name, JobView, jobView(scheduler, step, time))
        const why = waitExplanationView(scheduler, step, time, undefined)
        this.#check(name, JobWaitExplanation, why)
        this.counts[why.class ?? 'none'] = (this.counts[why.class ?? 'none'] ?? 0) + 1
        if (why.unknown.length === 0) continue
        const parts = why.unknown.flatMap((relay) => {
          const driver = this.#world.machineOf(relay).process?.driver
          const requirement = explainer.requirementOf(step)
          return driver?.scheduler.explainer.partOf(requirement, relay, time) ?? []
        })
        for (const part of parts) this.#check(name, SubtreeWaitExplanation, part)
        this.#check(name, JobWaitExplanation, explainer.merge(why, step, { parts, unknown: [] }))
      }
    }
  }

  #check<T>(name: string, schema: z.ZodType<T>, value: T): void {
    const { error } = schema.safeParse(value)
    this.#world.check(
      error === undefined,
      () => `${name} gives an invalid answer: ${error?.message} in ${JSON.stringify(value)}`,
    )
  }
}
