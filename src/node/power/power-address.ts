/** Parses the value of `--power`, such as `ipmi:10.0.0.7`, which says how a machine's power is controlled. */
import { MeshError } from '../../base/errors.ts'
import { isDigest, type Digest } from '../../wire/core/digest.ts'
import { macOf } from '../../wire/machines/machines.ts'

export type PowerAddress =
  | { readonly kind: 'ipmi'; readonly host: string; readonly port: number }
  /** `fingerprint` is the sha256 of the only accepted certificate. Without it, the system's CAs are used. */
  | { readonly kind: 'redfish'; readonly url: string; readonly fingerprint: Digest | undefined }
  | { readonly kind: 'wol'; readonly mac: string; readonly host: string; readonly port: number }
  | { readonly kind: 'virsh'; readonly uri: string; readonly domain: string }
  | {
      readonly kind: 'fence'
      readonly agent: string
      readonly host: string
      readonly port: number | undefined
      /** Additional parameters of the fence agent. */
      readonly options: Readonly<Record<string, string>>
    }
  /** `name` must be in the node's script directory, so only the node's operator decides which programs can run. */
  | { readonly kind: 'script'; readonly name: string; readonly address: string }

const HOST = String.raw`[A-Za-z0-9](?:[A-Za-z0-9.-]*[A-Za-z0-9])?|\[[0-9a-fA-F:.]+\]`
const LOOPBACK = /^(?:localhost|127(?:\.\d+){3}|\[::1\])$/
const IPMI_PORT = 623
/** Wake-on-LAN port: the discard port, though a sleeping network card inspects packets to any port. */
const WOL_PORT = 9

type Read = (text: string) => PowerAddress | undefined

const KINDS: Readonly<
  Record<PowerAddress['kind'], { readonly form: string; readonly read: Read }>
> = {
  ipmi: {
    form: 'ipmi:HOST[:PORT]',
    read(text) {
      const [, host, port = IPMI_PORT] = new RegExp(`^(${HOST})(?::(\\d{1,5}))?$`).exec(text) ?? []
      return host === undefined ? undefined : { kind: 'ipmi', host, port: Number(port) }
    },
  },
  redfish: { form: 'redfish:https://HOST[#SHA256-OF-ITS-CERTIFICATE]', read: readRedfish },
  wol: {
    form: 'wol:MAC[@HOST[:PORT]]',
    read(text) {
      const [, mac = '', host = '255.255.255.255', port = WOL_PORT] =
        new RegExp(`^([^@]+)(?:@(${HOST})(?::(\\d{1,5}))?)?$`).exec(text) ?? []
      const card = macOf(mac)
      return card === undefined ? undefined : { kind: 'wol', mac: card, host, port: Number(port) }
    },
  },
  virsh: {
    form: 'virsh:[URI#]DOMAIN',
    read(text) {
      // Reject URI query parameters, which can specify commands to run.
      const [, uri = 'qemu:///system', domain] =
        /^(?:([a-z]+(?:\+(?:ssh|tls|tcp|unix))?:\/\/[\w@.:/-]*)#)?(\w[\w.+-]*)$/.exec(text) ?? []
      return domain === undefined ? undefined : { kind: 'virsh', uri, domain }
    },
  },
  fence: { form: 'fence:AGENT@HOST[:PORT][?PARAMETER=VALUE&…]', read: readFence },
  script: {
    form: 'script:NAME[@ADDRESS], a program in power/ of the data directory there',
    read(text) {
      const [name = '', address = ''] = text.split('@', 2)
      return /^\w[\w.+-]*$/.test(name) && /^[\w.:[\]-]*$/.test(address)
        ? { kind: 'script', name, address }
        : undefined
    },
  },
}

/** Parses a power address. Throws MESH0002 if it is invalid. */
export function parsePowerAddress(text: string): PowerAddress {
  const [kind = ''] = text.split(':', 1)
  const known = Object.entries(KINDS).find(([name]) => name === kind)?.[1]
  const address = known?.read(text.slice(kind.length + 1).trim())
  if (address !== undefined) return address
  const forms = known === undefined ? Object.values(KINDS).map(({ form }) => form) : [known.form]
  throw new MeshError('MESH0002', `power ${JSON.stringify(text)}: expected ${forms.join(', or ')}`)
}

/** Returns a key for the power controller, used to serialize its commands: many machines may share one power strip. */
export function controllerKeyOf(address: PowerAddress): string {
  switch (address.kind) {
    case 'ipmi':
      return `ipmi ${address.host}:${address.port}`
    case 'redfish':
      return `redfish ${new URL(address.url).origin}`
    case 'wol':
      return `wol ${address.mac}`
    case 'virsh':
      return `virsh ${address.uri} ${address.domain}`
    case 'fence':
      return `fence ${address.host}`
    case 'script':
      return `script ${address.address || address.name}`
  }
}

/** Fence agent parameters that are forbidden because they name programs, files or shell input on the node. */
const OF_THE_NODE = /path|script|file|option|command|cmd|prompt|sudo/
/** Fence agent parameters that are forbidden because mesh sets them from the machine's other fields. */
const OF_THE_MACHINE =
  /^(?:action|method|ip|ipaddr|ipport|user|username|login|password|passwd|port|plug)$/

function readFence(text: string): PowerAddress | undefined {
  const [, agent, host, port, query = ''] =
    new RegExp(`^([a-z0-9_]+)@(${HOST})(?::(\\d{1,5}))?(?:\\?(.+))?$`).exec(text) ?? []
  if (agent === undefined || host === undefined) return undefined
  const options: Record<string, string> = {}
  for (const parameter of query.split('&').filter(Boolean)) {
    const [, name = '', value = ''] = /^([a-z][a-z0-9_-]*)=([\w.:-]+)$/.exec(parameter) ?? []
    if (name === '' || OF_THE_NODE.test(name) || OF_THE_MACHINE.test(name)) return undefined
    options[name] = value
  }
  return {
    kind: 'fence',
    agent: agent.replace(/^fence_/, ''),
    host,
    port: port === undefined ? undefined : Number(port),
    options,
  }
}

/** Parses a Redfish address. Requires TLS except on loopback, to protect the password. */
function readRedfish(text: string): PowerAddress | undefined {
  const [place = '', fragment = ''] = text.split('#', 2)
  const url = URL.parse(/^https?:/.test(place) ? place : `https://${place}`)
  const fingerprint = fragment.toLowerCase().replaceAll(/^sha256[:=]|:/g, '')
  const isSafe = url?.protocol === 'https:' || LOOPBACK.test(url?.hostname ?? '')
  if (url === null || !isSafe || url.username !== '' || url.search !== '') return undefined
  if (fingerprint !== '' && !isDigest(fingerprint)) return undefined
  return {
    kind: 'redfish',
    url: url.href,
    fingerprint: isDigest(fingerprint) ? fingerprint : undefined,
  }
}
