/** Bazel's build events. Whatever they hold, the root must accept the update that carries the verdict. */
import { hasCode } from '../../../src/base/errors.ts'
import { BUILD_EVENT } from '../../../src/gateway/bes/event-fields.ts'
import { EventRowParser } from '../../../src/gateway/bes/event-row-parser.ts'
import { InvocationFacts } from '../../../src/gateway/bes/invocation-facts.ts'
import { Message } from '../../../src/gateway/grpc/protobuf.ts'
import { refOfBytes } from '../../../src/wire/core/digest.ts'
import { BuildUpdate } from '../../../src/wire/jobs/build-details.ts'
import * as events from '../../gateway/bes/events.ts'
import { mutateProtobuf } from '../mutate-protobuf.ts'
import { machine, type Target } from '../target.ts'

const FILES = { 'test.log': refOfBytes(Buffer.from('log')) }
const SAMPLES = [
  ...events.commandLine(['--test_env=TOKEN=12345678'], ['--client_env=GIT_BRANCH=topic']),
  events.fileSet('1', FILES, '0'),
  events.completed('//:a', '1'),
  events.failedAttempt('//:a', FILES),
  events.finished(3),
  events.metrics({ remote: 2, local: 1 }),
]
const Update = BuildUpdate.omit({ id: true, title: true })

export const BUILD_EVENTS: readonly Target[] = [
  machine('build-events', (dice) => {
    const facts = new InvocationFacts()
    const rows = new EventRowParser((text) => facts.redactor.text(text))
    for (const sample of SAMPLES)
      try {
        const event = new Message(mutateProtobuf(dice, sample))
        const id = event.get(BUILD_EVENT.id)
        if (id !== undefined && rows.parse(event, id) === undefined) facts.add(event, id)
      } catch (error) {
        if (!hasCode(error, 'MESH0210')) throw error
      }
    Update.parse({ details: facts.details(), verdict: facts.verdict, report: facts.report })
  }),
]
