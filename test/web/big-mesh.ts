/** A real coordinator and HTTP listener for browser tests, with hundreds of fake machines and thousands of jobs. */
import assert from 'node:assert/strict'
import { pino } from 'pino'
import { systemClock } from '../../src/base/clock.ts'
import { systemRandom } from '../../src/base/random.ts'
import { BlobAccessGate } from '../../src/node/blobs/gate.ts'
import { openTlsIdentity } from '../../src/node/blobs/tls-identity.ts'
import { openApi, type ApiBackend } from '../../src/node/api/http-server.ts'
import { LiveQueries } from '../../src/node/api/live/live.ts'
import { openPublicServer } from '../../src/node/api/public-server.ts'
import { openWebAuthenticator } from '../../src/node/api/web/web-authenticator.ts'
import { WebListener } from '../../src/node/api/web/listener.ts'
import { RootLogins } from '../../src/node/api/web/root-logins.ts'
import { BrowserSessions } from '../../src/node/api/web/sessions.ts'
import { parseApiResponse } from '../../src/wire/work/api-response.ts'
import {
  streamRequestEvents,
  encodeEventLines,
} from '../../src/node/coordinator/driver/event-feed.ts'
import {
  CallerAuthenticator,
  type Caller,
  type Principal,
} from '../../src/node/trust/caller-authenticator.ts'
import { permissionsOfCertificate } from '../../src/node/trust/peer-permissions.ts'
import { openFsBlobStore } from '../../src/store/fs-blob-store.ts'
import { verifyCertificateSignature } from '../../src/wire/trust/certificate.ts'
import { sha256 } from '../../src/wire/core/digest.ts'
import { TrustState } from '../../src/wire/trust/trust-state.ts'
import { ROLES } from '../../src/wire/trust/roles.ts'
import { Bench } from '../node/owner-bench.ts'
import { temporaryDirectory } from '../store/support.ts'
import { signerOf } from '../wire/samples.ts'
import { certify, FIRST } from '../wire/trust/samples.ts'

const ROOT = signerOf('root')
const TICK_MS = 20
const unasked = (): never => assert.fail('this is not asked of a big mesh')

export interface BigMesh extends AsyncDisposable {
  readonly bench: Bench
  /** Returns a login link, by default for the coordinator's operator. */
  readonly link: (principal?: Principal) => Promise<string>
}

/** Starts the mesh. Without `readLog`, any request for a job's log fails the test. */
export async function openBigMesh(readLog: ApiBackend['readLog'] = unasked): Promise<BigMesh> {
  await using stack = new AsyncDisposableStack()
  const place = stack.use(temporaryDirectory())
  const bench = stack.use(await Bench.open())
  const clock = systemClock()
  // Keep the coordinator's manual clock in step with the browser's real time.
  const catchUp = () => bench.clock.step(clock.wallMs() - bench.clock.wallMs())
  catchUp()
  const ticks = setInterval(catchUp, TICK_MS)
  stack.defer(() => clearInterval(ticks))
  const random = systemRandom()
  const log = pino({ level: 'silent' })
  const certificate = certify({ holder: ROOT.peerId, name: 'root', roles: [...ROLES] })
  const authenticator = new CallerAuthenticator({
    clock,
    random,
    signer: ROOT,
    name: 'root',
    trustState: new TrustState(FIRST.peerId),
    certificate: () => certificate,
    standingOf: () => undefined,
    own: () => permissionsOfCertificate(verifyCertificateSignature(certificate)),
  })
  const sessions = await BrowserSessions.open({ clock, random, log, authenticator }, place.path)
  const access = await openWebAuthenticator(
    { authenticator, sessions, random },
    { directory: place.path },
  )
  const tls = await openTlsIdentity(
    { clock, random },
    { directory: place.path, peerId: ROOT.peerId },
  )
  const web = new WebListener({
    logins: new RootLogins({
      clock,
      authenticator,
      sessions,
      ask: async () => ({ providers: [] }),
    }),
    clock,
    log,
    access,
    sessions,
    signer: ROOT,
    server: tls.digest,
    peerAuthorizer: { answer: unasked },
    programs: { find: unasked },
  })
  const answer = async (
    { principal = authenticator.local }: Caller,
    path: string,
    verb: 'GET' | 'POST' = 'GET',
    body = '',
  ) => {
    return await bench.api.answer({ verb, path, body, principal, hops: 0 })
  }
  async function* events(id: string, by: Caller, signal: AbortSignal) {
    bench.api.checkEvents(id, by.principal ?? authenticator.local)
    const deps = {
      driver: bench.owner,
      clock: bench.clock,
      ownerName: 'root',
      turn: () => Promise.resolve(),
    }
    for await (const news of streamRequestEvents(deps, bench.api.findRequest(id), {
      signal,
      isBrief: false,
    }))
      yield encodeEventLines(news)
  }
  const live = new LiveQueries({
    clock,
    questionsOf: (by) => ({
      ask: async (path) => parseApiResponse(await answer(by, path)),
      events: (id, signal) => events(id, by, signal),
    }),
  })
  const store = stack.use(
    await openFsBlobStore({ clock, log }, { directory: `${place.path}/store` }),
  )
  const door: ApiBackend = {
    store,
    log,
    events,
    async admit() {},
    askerOf: ({ request }) => access.askerOf(request, sha256(''), 'question'),
    answer: ({ verb, path, body }) => answer({}, path, verb, body),
    live: (paths, by, last, signal) => live.open(paths, by, last, signal),
    invite: unasked,
    pass: unasked,
    hits: unasked,
    direct: unasked,
    takeOffers: unasked,
    workerAccess: unasked,
    blobAccess: unasked,
    status: unasked,
    submit: unasked,
    accept: unasked,
    shell: unasked,
    readLog,
    obtain: unasked,
    obtainAll: unasked,
    follow: unasked,
    announceBlobs: unasked,
    announce: unasked,
    peekCache: unasked,
    backup: unasked,
    takers: unasked,
    nix: unasked,
    mirrors: unasked,
    testMirrors: unasked,
    cas: unasked,
    storage: { clock, store, node: 'root', directory: place.path, obtain: unasked },
  }
  const api = stack.use(await openApi(door))
  web.api = api
  const gate = new BlobAccessGate(
    { clock, tokens: { issuer: undefined, first: Promise.resolve() }, isRevoked: () => false },
    { isOpen: false, peerId: '' },
  )
  const server = stack.use(
    await openPublicServer(
      { clock, log, gate, web, cas: async () => false, metrics: async () => '', failing: () => [] },
      { listen: { host: '127.0.0.1', port: 0 }, tls },
    ),
  )
  const { port } = server.address
  const closing = stack.move()
  return {
    bench,
    link: async (principal = authenticator.local) =>
      `http://127.0.0.1:${port}/login#${await sessions.invite({ principal })}`,
    [Symbol.asyncDispose]: () => closing.disposeAsync(),
  }
}
