/** Machines with a Redfish service (DSP0266): over HTTPS, as JSON. */
import { connect } from 'node:tls'
import { Agent, buildConnector, request, type Dispatcher } from 'undici'
import * as z from 'zod'
import { hasCode, MeshError } from '../../base/errors.ts'
import { certificateFault } from '../../files/pinned-tls.ts'
import { openOutward } from '../../store/outward.ts'
import { parseWith } from '../../wire/cbor.ts'
import { sha256, type Digest } from '../../wire/digest.ts'
import type { DriverDeps, PowerDriver, PowerTarget, PowerVerb } from './driver.ts'
import type { PowerAddress } from './power-address.ts'

const SYSTEMS = '/redfish/v1/Systems'
const CONNECT_MS = 10_000
const ANSWER_MS = 60_000
const ANSWER_CHARS_MAX = 1024 * 1024

const Link = z.object({ '@odata.id': z.string() })
const Systems = z.object({ Members: z.array(Link) })
const RESET = '#ComputerSystem.Reset'
const ResetType = z.string()
const System = z.object({
  PowerState: z.string().nullish(),
  Actions: z.object({
    [RESET]: z.object({
      target: z.string(),
      'ResetType@Redfish.AllowableValues': z.array(ResetType).optional(),
    }),
  }),
})
const Told = z.object({
  error: z.object({
    message: z.string(),
    '@Message.ExtendedInfo': z.array(z.object({ Message: z.string() })).optional(),
  }),
})

const FROM_NETWORK = {
  Boot: { BootSourceOverrideEnabled: 'Once', BootSourceOverrideTarget: 'Pxe' },
}
/** The first one that the machine knows. */
const RESETS: Readonly<Record<Exclude<PowerVerb, 'network'>, readonly string[]>> = {
  on: ['On', 'ForceOn'],
  off: ['ForceOff'],
  shutdown: ['GracefulShutdown'],
  interrupt: ['Nmi'],
}

export function redfish(
  { url, pin }: Extract<PowerAddress, { kind: 'redfish' }>,
  { user = '', password = '', outlet }: PowerTarget,
  { signal }: DriverDeps,
): PowerDriver {
  const { origin, hostname, port } = new URL(url)
  const authorization = `Basic ${Buffer.from(`${user}:${password}`).toString('base64')}`
  const ask = async <T>(
    schema: z.ZodType<T>,
    path: string,
    order?: object,
    method = order === undefined ? 'GET' : 'POST',
  ): Promise<T> => {
    const dispatcher = pin === undefined ? outward(origin) : pinned(pin)
    try {
      const answer = await request(new URL(path, origin), {
        ...{ dispatcher, signal, method },
        headers: { authorization, accept: 'application/json', 'content-type': 'application/json' },
        ...(order === undefined ? {} : { body: JSON.stringify(order) }),
      })
      const text = (await answer.body.text()).slice(0, ANSWER_CHARS_MAX)
      if (answer.statusCode >= 300) throw refusal(`${origin}${path}`, answer.statusCode, text)
      return parseWith(schema, text === '' ? {} : JSON.parse(text), `answer of ${origin}`)
    } catch (error) {
      if (!isUnknownAuthority(error)) throw error
      const shown = await shownBy(hostname, Number(port || 443))
      throw new MeshError('MESH0604', `no authority vouches for the certificate of ${origin}`, {
        hints: [`if it is the right one, trust it alone: --power redfish:${origin}#${shown}`],
        cause: error,
      })
    } finally {
      await dispatcher.destroy()
    }
  }
  const find = async (): Promise<string> => {
    const { Members: members } = await ask(Systems, SYSTEMS)
    const paths = members.map((member) => member['@odata.id'])
    const meant = outlet === undefined ? paths : paths.filter((path) => path.endsWith(`/${outlet}`))
    const [path] = meant
    if (path !== undefined && meant.length === 1) return path
    const names = paths.map((one) => one.split('/').findLast((word) => word !== ''))
    throw new MeshError('MESH0601', `${origin} has ${meant.length} machines that are meant`, {
      hints: [`name one: --outlet ${names.join(' or ')}`],
    })
  }
  let path: Promise<string> | undefined
  const system = async (): Promise<z.infer<typeof System>> => ask(System, await (path ??= find()))
  return {
    verbs: ['on', 'off', 'shutdown', 'interrupt', 'network'],
    hasStatus: true,
    async isOn() {
      const { PowerState: state } = await system()
      if (state === 'On') return true
      return state === 'Off' ? false : undefined
    },
    async send(verb) {
      if (verb === 'network')
        return void (await ask(z.unknown(), await (path ??= find()), FROM_NETWORK, 'PATCH'))
      const { target, ...reset } = (await system()).Actions[RESET]
      const known = reset['ResetType@Redfish.AllowableValues']
      const type = RESETS[verb].find((one) => known === undefined || known.includes(one))
      if (type === undefined)
        throw new MeshError('MESH0604', `${origin} knows no ${verb}, but ${known?.join(', ')}`)
      await ask(z.unknown(), target, { ResetType: type })
    },
  }
}

const outward = (origin: string): Dispatcher =>
  openOutward(origin, {
    ...{ connectMs: CONNECT_MS, headersTimeout: ANSWER_MS, bodyTimeout: ANSWER_MS },
    connections: 1,
  })

/** Trusts one certificate, whoever has signed it. */
function pinned(pin: Digest): Dispatcher {
  const open = buildConnector({
    ...{ rejectUnauthorized: false, timeout: CONNECT_MS },
    // A resumed session shows no certificate.
    maxCachedSessions: 0,
  })
  return new Agent({
    headersTimeout: ANSWER_MS,
    bodyTimeout: ANSWER_MS,
    connect(options, done) {
      open(options, (...[error, socket]) => {
        if (error !== null) return done(error, null)
        const fault =
          'getPeerX509Certificate' in socket ? certificateFault(socket, pin) : 'speaks no TLS'
        if (fault === undefined) return done(null, socket)
        socket.destroy()
        done(new MeshError('MESH0604', `${options.hostname} ${fault}`), null)
      })
    },
  })
}

const isUnknownAuthority = (error: unknown): boolean =>
  hasCode(
    error,
    'DEPTH_ZERO_SELF_SIGNED_CERT',
    'SELF_SIGNED_CERT_IN_CHAIN',
    'UNABLE_TO_VERIFY_LEAF_SIGNATURE',
    'UNABLE_TO_GET_ISSUER_CERT_LOCALLY',
    'ERR_TLS_CERT_ALTNAME_INVALID',
    'CERT_HAS_EXPIRED',
  )

/** sha256 of the certificate that a server shows now; nothing is sent to it. */
function shownBy(host: string, port: number): Promise<string> {
  return new Promise((resolve, reject) => {
    const socket = connect({ host, port, rejectUnauthorized: false, timeout: CONNECT_MS }, () => {
      const raw = socket.getPeerX509Certificate()?.raw
      socket.destroy()
      resolve(raw === undefined ? '' : sha256(raw))
    })
    socket.once('error', reject).once('timeout', () => socket.destroy(new Error('no answer')))
  })
}

function refusal(place: string, status: number, text: string): MeshError {
  if (status === 401 || status === 403)
    return new MeshError('MESH0603', `${place} refuses the user or the password`, {
      hints: ['--user NAME --secret SECRET, with the password in: mesh secret set SECRET'],
    })
  const { data } = Told.safeParse(parsed(text))
  const [info] = data?.error['@Message.ExtendedInfo'] ?? []
  const said = info?.Message ?? data?.error.message ?? ''
  return new MeshError('MESH0606', `${place} answers ${status}: ${said || 'it says nothing'}`)
}

function parsed(text: string): unknown {
  try {
    return JSON.parse(text)
  } catch {
    return undefined
  }
}
