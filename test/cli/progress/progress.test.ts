/** The progress display: golden frames, and the lines that each event produces. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import {
  failureLines,
  heartbeatLine,
  logTailLines,
  liveDisplayLines,
  LIVE_DISPLAY_LINES_MAX,
  summaryLines,
  transitionLine,
} from '../../../src/cli/progress/lines.ts'
import { ProgressState, transitionTimeOf } from '../../../src/cli/progress/state.ts'
import { displayWidth } from '../../../src/base/display-width.ts'
import {
  isUtf8Locale,
  stripControlSequences,
  wantsColour,
  type Style,
} from '../../../src/client/text/style.ts'
import { requestLines } from '../../../src/cli/views/query-views.ts'
import type {
  AttemptView,
  Event,
  Failure,
  JobView,
  RequestView,
} from '../../../src/wire/api/api.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'

const PLAIN: Style = { colour: false, unicode: true }
const ASCII: Style = { colour: false, unicode: false }
const COLOUR: Style = { colour: true, unicode: true }
const T0 = Date.parse('2026-11-22T10:40:00.000Z')
const at = (ms: number): string => new Date(T0 + ms).toISOString()

function request(change: Partial<RequestView> = {}): RequestView {
  return {
    id: 'r-91kabcdefgh',
    name: 'deps.mesh.toml',
    user: 'ann',
    state: 'running',
    accepted: 'owned',
    owner: 'ci-a',
    detachable: true,
    submittedAt: at(0),
    endedAt: null,
    counts: {
      total: 353,
      built: 212,
      cached: 88,
      failed: 1,
      cancelled: 0,
      running: 2,
      waiting: 50,
    },
    outputs: {},
    bytes: { peer: 1.5 * 1024 ** 3, mirror: 34 * 1024 ** 2, local: 1024, root: 0 },
    wallMs: 190_000,
    serialMs: 2_451_000,
    ranLocally: 37,
    failures: [],
    exit: 0,
    replicas: null,
    notices: [],
    ...change,
  }
}

function attempt(change: Partial<AttemptView> = {}): AttemptView {
  return {
    id: 'a-1abcdef',
    n: 1,
    node: 'ci-a',
    host: 'ci-a',
    arch: 'x86_64',
    platform: 'linux',
    environment: 'namespace debian-12',
    action: sha256(''),
    state: 'building',
    startedAt: at(128_000),
    endedAt: null,
    phases: {},
    usage: null,
    error: null,
    exitCode: null,
    ...change,
  }
}

function job(name: string, change: Partial<JobView> = {}): JobView {
  return {
    id: `j-${name}00`,
    request: 'r-91kabcdefgh',
    name,
    key: null,
    state: 'waiting',
    cached: false,
    attempts: [],
    rewinds: 0,
    ...change,
  }
}

const jobEvent = (view: JobView): Event => ({ type: 'job', at: at(190_000), job: view })
const FAILURE: Failure = {
  job: 'j-curl00',
  name: 'curl',
  code: 'MESH0401',
  message: 'exit 1 after 1m12s',
  node: 'arm-1',
  logTail: 'cc -c curl.c\n\x1b[31mcurl.c:88:3: error\x1b[0m\x1b[2J\n',
}

function running(): ProgressState {
  const state = new ProgressState()
  state.apply({ type: 'request', at: at(0), request: request() })
  state.apply(jobEvent(job('chromium-base', { state: 'running', attempts: [attempt()] })))
  state.apply(
    jobEvent(
      job('linux-headers', {
        state: 'leased',
        attempts: [attempt({ node: 'arm-1', state: 'fetching', startedAt: at(186_000) })],
      }),
    ),
  )
  state.apply(
    jobEvent(job('kernel-arm', { why: { class: 'unsatisfiable', text: 'no node has 32 GiB' } })),
  )
  state.apply(jobEvent(job('later', { why: { class: 'inputs', text: 'waiting for zlib' } })))
  return state
}

test('progress: the live region shows totals, active jobs and keys', () => {
  assert.deepEqual(
    liveDisplayLines(running(), {
      style: PLAIN,
      width: 100,
      nowWallMs: T0 + 190_000,
      hasKeys: true,
    }),
    [
      '────────────────────────────────────────────────────────────────────────────────',
      ' r-91kabcdefgh  300/353  ✔212 built =88 cached ✘1 failed  run 2  wait 50   3m10s',
      ' ⏵ chromium-base            build    1m02s  ci-a',
      ' ⏵ linux-headers            fetch       4s  arm-1',
      ' ⏸ kernel-arm               waiting  no node has 32 GiB',
      ' [d] detach (it goes on)  [Ctrl-C] cancel',
    ],
  )
})

test('progress: the live region marks a paused job with the reason', () => {
  const state = running()
  const paused = 'ann is here'
  state.apply(jobEvent(job('linux-headers', { state: 'running', attempts: [attempt()], paused })))
  const lines = liveDisplayLines(state, { style: PLAIN, width: 100, nowWallMs: T0, hasKeys: true })
  assert.match(lines.join('\n'), /^ ⏸ linux-headers +paused +0s  ci-a: ann is here$/m)
})

test('progress: the live region shows the progress of slow input downloads', () => {
  const state = running()
  const fetched = { bytes: 17 * 1024 * 1024, ofBytes: 38 * 1024 * 1024 }
  const fetching = attempt({ node: 'arm-1', state: 'fetching', fetched })
  state.apply(jobEvent(job('linux-headers', { state: 'running', attempts: [fetching] })))
  const lines = liveDisplayLines(state, { style: PLAIN, width: 100, nowWallMs: T0, hasKeys: true })
  assert.match(lines.join('\n'), /^ ⏵ linux-headers +fetch +0s  arm-1: ████░░░░ 44 % of 38 MiB$/m)
})

test('progress: the live display renders in ASCII on a narrow terminal', () => {
  assert.deepEqual(
    liveDisplayLines(running(), {
      style: ASCII,
      width: 40,
      nowWallMs: T0 + 190_000,
      hasKeys: false,
    }),
    [
      '---------------------------------------',
      ' r-91kabcdefgh  300/353  +212 bu~ 3m10s',
      ' > chromium-ba~ build    1m02s  ci-a',
      ' > linux-heade~ fetch       4s  arm-1',
      ' | kernel-arm   waiting  no node has 3~',
      ' [Ctrl-C] cancel',
    ],
  )
})

test('progress: long names are truncated so that state and node stay visible', () => {
  const state = running()
  const name = 'a-package-whose-name-is-longer-than-its-column'
  state.apply(jobEvent(job(name, { state: 'running', attempts: [attempt()] })))
  const lines = liveDisplayLines(state, { style: PLAIN, width: 80, nowWallMs: T0, hasKeys: true })
  const columns = lines
    .filter((line) => line.includes(' build '))
    .map((line) => line.indexOf('build '))
  assert.equal(columns.length, 2)
  assert.equal(new Set(columns).size, 1)
  assert.match(lines.join('\n'), /^ ⏵ a-package-whose-\S*… build .* ci-a$/m)
})

test('progress: the live region stays within its line limit and the terminal width', () => {
  const state = running()
  for (let n = 0; n < 50; n++)
    state.apply(jobEvent(job(`job-${n}`, { state: 'running', attempts: [attempt()] })))
  for (const width of [10, 20, 80, 200]) {
    const lines = liveDisplayLines(state, { style: COLOUR, width, nowWallMs: T0, hasKeys: true })
    assert.ok(lines.length <= LIVE_DISPLAY_LINES_MAX)
    for (const line of lines) assert.ok(displayWidth(line) < width, `${width}: ${line}`)
  }
  // A region as tall as the window would scroll its first line away on each redraw.
  for (const height of [1, 3, 5, 8]) {
    const options = { style: PLAIN, width: 80, height, nowWallMs: T0, hasKeys: true }
    assert.equal(liveDisplayLines(state, options).length, height - 1)
  }
})

test("progress: each change of a job's state prints one line", () => {
  const state = new ProgressState()
  const lines: string[] = []
  const tell = (event: Event): void => {
    for (const transition of state.apply(event)) lines.push(transitionLine(PLAIN, transition))
  }
  const ended = attempt({ state: 'done', startedAt: at(0), endedAt: at(2000) })
  for (let round = 0; round < 2; round++) {
    // The second round replays the stream, and must print nothing new.
    tell({
      type: 'request',
      at: at(0),
      request: request({ notices: ['37 jobs ran here: no other node has gcc-13'] }),
    })
    tell(jobEvent(job('openssl', { state: 'done', cached: true })))
    if (round === 0) tell(jobEvent(job('zlib', { state: 'running', attempts: [attempt()] })))
    tell(jobEvent(job('zlib', { state: 'done', attempts: [ended] })))
    tell(jobEvent(job('kernel', { why: { class: 'unsatisfiable', text: 'no node has 32 GiB' } })))
    tell(
      jobEvent(
        job('curl', {
          state: 'failed',
          attempts: [
            attempt({
              n: 1,
              id: 'a-lostlost',
              state: 'lost',
              node: 'arm-2',
              error: 'the node vanished',
            }),
            attempt({ n: 2, state: 'failed', startedAt: at(0), endedAt: at(72_000) }),
          ],
        }),
      ),
    )
    tell({ type: 'request', at: at(0), request: request({ failures: [FAILURE] }) })
    tell({ type: 'notice', at: at(0), text: 'two\nlines \x1b[2J' })
  }
  assert.deepEqual(lines, [
    '⏵ request r-91kabcdefgh  deps.mesh.toml  353 derivations',
    '! 37 jobs ran here: no other node has gcc-13',
    '= cached openssl',
    '⏵ build  zlib                             ci-a',
    '✔ done   zlib                         2s  ci-a',
    '⏸ wait   kernel                           no node has 32 GiB  mesh why j-kernel00',
    '! lost   curl                             arm-2  attempt 1: the node vanished',
    '✘ failed curl                      1m12s  arm-1  exit 1 after 1m12s  mesh logs j-curl00',
    '! two lines',
  ])
})

test('progress: a rewound job is reported again', () => {
  const state = new ProgressState()
  const done = job('zlib', {
    state: 'done',
    attempts: [attempt({ state: 'done', endedAt: at(1) })],
  })
  assert.equal(state.apply(jobEvent(done)).length, 1)
  assert.equal(state.apply(jobEvent(job('zlib', { rewinds: 1 }))).length, 0)
  assert.equal(state.apply(jobEvent({ ...done, rewinds: 1 })).length, 1)
})

test('progress: a wait reason is not repeated when only its times change', () => {
  const state = new ProgressState()
  const tell = (kind: NonNullable<JobView['why']>['class'], text: string): string[] =>
    state
      .apply(jobEvent(job('z', { why: { class: kind, text } })))
      .map((transition) => transitionLine(PLAIN, transition))
  assert.equal(tell('retry', 'tried again in 60 s: arm-1 was lost').length, 1)
  assert.deepEqual(tell('retry', 'tried again in 59 s: arm-1 was lost'), [])
  assert.equal(tell('missing', 'only on arm-1, offline 59.5s').length, 1)
  assert.deepEqual(tell('missing', 'only on arm-1, offline 1m00s'), [])
  assert.deepEqual(tell('missing', 'only on arm-1, offline 1d02h'), [])
  assert.equal(tell('missing', 'only on arm-2, offline 1m00s').length, 1)
  assert.equal(tell('unsatisfiable', 'no node has 32 GiB').length, 1)
  assert.equal(tell('unsatisfiable', 'no node has 64 GiB').length, 1)
})

test("progress: a failure's log keeps colours but no other escape sequences", () => {
  assert.deepEqual(logTailLines(PLAIN, FAILURE, 12), [
    '   | cc -c curl.c',
    '   | curl.c:88:3: error',
  ])
  assert.deepEqual(logTailLines(COLOUR, FAILURE, 1), [
    '   | \x1b[31mcurl.c:88:3: error\x1b[0m\x1b[0m',
  ])
})

test('requests: a failure with a hidden message shows its error code', () => {
  const failed = request({ state: 'failed', failures: [{ ...FAILURE, message: '' }] })
  const [, row = ''] = requestLines([failed], { style: PLAIN, nowWallMs: T0 })
  assert.match(row, new RegExp(`${FAILURE.name}: ${FAILURE.code}$`))
})

test('progress: failures are listed at the end, without their logs', () => {
  assert.deepEqual(failureLines(PLAIN, { id: 'r-1', failures: [FAILURE] }), [
    '',
    '✘ error[MESH0401]: curl on arm-1: exit 1 after 1m12s',
    '   full log: mesh logs j-curl00   explained: mesh explain MESH0401',
  ])
  const many = Array.from({ length: 100 }, () => FAILURE)
  assert.equal(
    failureLines(PLAIN, { id: 'r-1', failures: many }).at(-1),
    '   and 80 more failures: mesh jobs r-1 --state failed',
  )
})

test('progress: events from before attaching keep their original time', () => {
  const state = new ProgressState()
  const event: Event = {
    type: 'request',
    at: at(60_000),
    request: request({ failures: [FAILURE] }),
  }
  const failed = job('curl', {
    id: FAILURE.job,
    state: 'failed',
    attempts: [attempt({ state: 'failed', endedAt: at(5_000) })],
  })
  const told = [event, { ...jobEvent(failed), at: at(60_000) }].flatMap((each) =>
    state.apply(each).map((transition) => [transition.kind, transitionTimeOf(transition, each.at)]),
  )
  assert.deepEqual(told, [
    ['accepted', at(0)],
    ['failed', at(5_000)],
  ])
})

test('progress: the summary shows counts, nodes, traffic and speed-up', () => {
  const state = running()
  state.apply(jobEvent(job('x', { state: 'done', attempts: [attempt({ state: 'done' })] })))
  state.apply(jobEvent(job('y', { state: 'done', cached: true })))
  const ended = request({ state: 'failed', counts: { ...request().counts, cancelled: 3 } })
  assert.deepEqual(summaryLines(PLAIN, state, ended), [
    'r-91kabcdefgh failed in 3m10s: 212 built, 88 cached, 1 failed, 3 cancelled',
    '  built on   ci-a (1 job); 37 ran locally',
    "  inputs     1.5 GiB from peers, 34 MiB from mirrors, 1 KiB from the workers' own stores",
    '  time       3m10s; serial 40m51s: speed-up 12.9x',
  ])
})

test('progress: the summary omits empty lines of statistics', () => {
  const bytes = { peer: 0, mirror: 0, local: 0, root: 0 }
  const ended = request({ state: 'done', bytes, wallMs: 700, serialMs: 500 })
  assert.deepEqual(summaryLines(PLAIN, new ProgressState(), ended), [
    'r-91kabcdefgh done in 0.7s: 212 built, 88 cached, 1 failed',
  ])
})

test('progress: under-replicated outputs are shown in the summary and the live display', () => {
  const state = running()
  const once = request({ state: 'done', replicas: 1 })
  assert.equal(
    summaryLines(PLAIN, state, once).find((line) => line.startsWith('  copies')),
    '  copies     1 of 2; missing copies are made when a store node is available',
  )
  const twice = summaryLines(PLAIN, state, request({ state: 'done', replicas: 2 }))
  assert(!twice.some((line) => line.includes('copies')))
  const counts = { ...request().counts, total: 300, running: 0, waiting: 0, failed: 0 }
  state.apply({ type: 'request', at: at(0), request: request({ counts, replicas: 1 }) })
  const lines = liveDisplayLines(state, { style: PLAIN, width: 80, nowWallMs: T0, hasKeys: false })
  assert(lines.some((line) => /the outputs +copied to store nodes, 1 of 2/.test(line)))
  const waiting = { style: PLAIN, width: 80, nowWallMs: T0, hasKeys: false }
  assert.equal(
    liveDisplayLines(state, { ...waiting, onInterrupt: 'leave' }).at(-1),
    ' [Ctrl-C] leave',
  )
})

test('progress: the heartbeat line shows counts and the longest running job', () => {
  assert.equal(
    heartbeatLine(running(), request(), T0 + 190_000),
    'r-91kabcdefgh 300/353 done, 1 failed, 2 running (longest chromium-base 1m02s on ci-a), 50 waiting',
  )
})

test('style: control sequences in untrusted text are removed', () => {
  const hostile = 'a\x1b]0;title\x07b\x1b[2Jc\x1b[31md\x9b1me\rf\x1bPx\x1b\\g\u202eh\x08i\tj\x1b'
  assert.equal(stripControlSequences(hostile), 'abcd1mefghi\tj')
  assert.equal(stripControlSequences(hostile, { colour: true }), 'abc\x1b[31md1mefghi\tj')
})

test('style: the environment selects colours and symbols', () => {
  assert.equal(wantsColour('auto', {}, true), true)
  assert.equal(wantsColour('auto', { NO_COLOR: '1' }, true), false)
  assert.equal(wantsColour('auto', { NO_COLOR: '' }, true), true)
  assert.equal(wantsColour('auto', { TERM: 'dumb' }, true), false)
  assert.equal(wantsColour('auto', { FORCE_COLOR: '1' }, false), true)
  assert.equal(wantsColour('auto', { CLICOLOR_FORCE: '0' }, false), false)
  assert.equal(wantsColour('never', { FORCE_COLOR: '1' }, true), false)
  assert.equal(wantsColour('always', {}, false), true)
  assert.equal(isUtf8Locale({ LANG: 'de_DE.UTF-8' }), true)
  assert.equal(isUtf8Locale({ LC_ALL: 'C', LANG: 'de_DE.UTF-8' }), false)
  assert.equal(displayWidth('aé日本\x1b[31mx\x1b[0m'), 7)
})

const COMPILE = 'util.o-k3m9x2p7qa'
const NO_JOBS = { total: 0, built: 0, cached: 0, failed: 0, cancelled: 0, running: 0, waiting: 0 }

test('progress: an open build shows a growing total, and lists only jobs that finish after attaching', () => {
  const open = request({ isOpen: true, counts: { ...NO_JOBS, total: 2, built: 2 } })
  const state = new ProgressState()
  const linesOf = (event: Event): string[] =>
    state.apply(event).map((one) => transitionLine(ASCII, one))
  assert.match(linesOf({ type: 'request', at: at(0), request: open }).join(), /2 jobs so far$/)
  assert.deepEqual(linesOf(jobEvent(job('earlier', { state: 'done' }))), [])
  assert.deepEqual(linesOf(jobEvent(job(COMPILE))), [])
  assert.match(linesOf(jobEvent(job(COMPILE, { state: 'done' }))).join(), /done +util\.o$/)
  const region = liveDisplayLines(state, { style: ASCII, width: 80, nowWallMs: T0, hasKeys: false })
  assert.match(region.join('\n'), / 2\/2\+ .*\n.* the build may add more jobs\n/)
})

test("progress: a build's row notes that it is open or why it failed", () => {
  const noteOf = (change: Partial<RequestView>): string | undefined =>
    requestLines([request({ isOpen: false, ...change })], { style: PLAIN, nowWallMs: T0 })[1]
      ?.split('deps.mesh.toml')[1]
      ?.trim()
  const failing = { counts: { ...NO_JOBS, failed: 30 }, failures: [{ ...FAILURE, name: COMPILE }] }
  assert.equal(noteOf({ isOpen: true }), 'open for more jobs')
  assert.equal(noteOf({ ...failing, state: 'failed' }), 'util.o: exit 1 after 1m12s; 29 more')
  assert.equal(
    noteOf({ ...failing, state: 'done' }),
    'util.o and 29 more failed on the mesh, but the build succeeded',
  )
  assert.equal(noteOf({ state: 'failed', exit: 1 }), "the build failed on the client's machine")
  assert.equal(noteOf({ state: 'failed', exit: 75, notices: ['it was silent'] }), 'it was silent')
})

test('progress: downloads are one counter, and the end names what was not built', () => {
  const none = { built: 0, cached: 0, failed: 0, cancelled: 0, running: 0, waiting: 0 }
  const failure = {
    job: 'j-bad',
    name: 'bad',
    code: 'MESH0401',
    message: '',
    node: 'w',
    logTail: '',
  }
  const ended = request({
    state: 'failed',
    counts: { ...none, total: 1003, built: 1001, failed: 1, cancelled: 1 },
    downloads: { ...none, total: 1000, built: 1000 },
    failures: [failure],
    cancelled: ['dependent'],
  })
  const state = new ProgressState()
  const download = { ...job('sources.a.deb', { state: 'done' }), isDownload: true }
  assert.deepEqual(state.apply({ type: 'job', at: at(0), job: download }), [])
  assert.equal(
    heartbeatLine(state, ended, T0),
    'r-91kabcdefgh 1/3 done, 1 failed, 1 cancelled, 0 running, 0 waiting; downloads 1000/1000',
  )
  const [first = '', ...names] = summaryLines(PLAIN, state, ended).slice(0, 4)
  assert.match(first, /: 1 built, 0 cached, 1 failed, 1 cancelled$/)
  assert.deepEqual(names, ['  failed     bad', '  cancelled  dependent', '  downloads  1000/1000'])
})
