/** Power drivers that run external programs: ipmitool, virsh, fence agents and Beaker-style scripts. */
import { join } from 'node:path'
import { MeshError } from '../../base/errors.ts'
import type { PowerDriverDeps, PowerDriver, PowerTarget, PowerOperation } from './driver.ts'
import type { PowerAddress } from './power-address.ts'
import { runProgram, type ProgramExit, type ProgramInvocation } from './run-program.ts'

type AddressOf<Kind extends PowerAddress['kind']> = Extract<PowerAddress, { kind: Kind }>
type Opened<Kind extends PowerAddress['kind']> = (
  address: AddressOf<Kind>,
  target: PowerTarget,
  deps: PowerDriverDeps,
) => PowerDriver

/** Runs a program and returns its output. On failure, throws MESH0606 with the last line of output. */
async function mustRun(invocation: ProgramInvocation, deps: PowerDriverDeps): Promise<string> {
  const { code, output } = await runProgram(invocation, deps)
  if (code !== 0) throw failure(invocation, { code, output })
  return output
}

function failure({ program }: ProgramInvocation, { code, output }: ProgramExit): MeshError {
  const last = output.split('\n').findLast((text) => text.trim() !== '') ?? ''
  return new MeshError('MESH0606', `${program} ended with ${code}: ${last || 'it says nothing'}`)
}

export const ipmiDriver: Opened<'ipmi'> = ({ host, port }, { user = '', password = '' }, deps) => {
  const line = (...words: readonly string[]): ProgramInvocation => ({
    program: 'ipmitool',
    args: [
      ...['-I', 'lanplus', '-H', host.replaceAll(/[[\]]/g, ''), '-p', String(port)],
      ...['-U', user, '-E', 'chassis', ...words],
    ],
    env: { IPMI_PASSWORD: password },
  })
  const words = {
    on: ['power', 'on'],
    off: ['power', 'off'],
    shutdown: ['power', 'soft'],
    interrupt: ['power', 'diag'],
    network: ['bootdev', 'pxe'],
  } as const
  return {
    verbs: ['on', 'off', 'shutdown', 'interrupt', 'network'],
    hasStatus: true,
    async isOn() {
      const output = await mustRun(line('power', 'status'), deps)
      return stateIn(output, / is on\b/i, / is off\b/i)
    },
    send: async (verb) => void (await mustRun(line(...words[verb]), deps)),
  }
}

export const virshDriver: Opened<'virsh'> = ({ uri, domain }, _target, deps) => {
  const line = (verb: string): ProgramInvocation => ({
    program: 'virsh',
    args: ['--connect', uri, verb, domain],
  })
  const words = {
    on: 'start',
    off: 'destroy',
    shutdown: 'shutdown',
    interrupt: 'inject-nmi',
    // A no-op: the libvirt domain's definition sets the boot order.
    network: 'domstate',
  } as const
  return {
    verbs: ['on', 'off', 'shutdown', 'interrupt'],
    hasStatus: true,
    async isOn() {
      const output = await mustRun(line('domstate'), deps)
      return stateIn(output, /^(?:running|idle|paused|in shutdown)/m, /^(?:shut off|crashed)/m)
    },
    send: async (verb) => void (await mustRun(line(words[verb]), deps)),
  }
}

/** Driver for fence agents, which report status by exit code: 0 for on, 2 for off. */
export const fenceAgentDriver: Opened<'fence'> = (address, { user, password, outlet }, deps) => {
  const { agent, host, port, options } = address
  const place = { ip: host.replaceAll(/[[\]]/g, ''), ipport: port }
  const line = (action: string): ProgramInvocation => ({
    program: `fence_${agent}`,
    args: [],
    input: Object.entries({
      ...options,
      action,
      ...place,
      username: user,
      password,
      plug: outlet,
    })
      .flatMap(([name, value]) => (value === undefined ? [] : `${name}=${value}\n`))
      .join(''),
  })
  return {
    verbs: ['on', 'off'],
    hasStatus: true,
    async isOn() {
      const asked = line('status')
      const end = await runProgram(asked, deps)
      if (end.code === 0 || end.code === 2) return end.code === 0
      throw failure(asked, end)
    },
    send: async (verb) => void (await mustRun(line(verb), deps)),
  }
}

/** Returns a script invocation with the environment variables that Beaker passes to its power scripts. */
export const scriptInvocation = (
  program: string,
  mode: string,
  { address, target }: { readonly address: string; readonly target: PowerTarget },
): ProgramInvocation => ({
  program,
  args: [],
  env: {
    power_address: address,
    power_id: target.outlet ?? '',
    power_user: target.user ?? '',
    power_pass: target.password ?? '',
    power_mode: mode,
  },
})

/** Driver for Beaker-style scripts. They define no status mode, so status is never queried. */
export const scriptDriver: Opened<'script'> = ({ name, address }, target, deps) => ({
  verbs: ['on', 'off', 'interrupt'],
  hasStatus: false,
  isOn: () => Promise.resolve(undefined),
  async send(verb: PowerOperation) {
    await mustRun(scriptInvocation(join(deps.scripts, name), verb, { address, target }), deps)
  },
})

function stateIn(output: string, on: RegExp, off: RegExp): boolean | undefined {
  if (on.test(output)) return true
  return off.test(output) ? false : undefined
}
