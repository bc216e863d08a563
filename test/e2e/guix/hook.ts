/** Helpers for the tests of Guix's build hook: the set-up of docs/guix.md, and the derivations of offload.scm. */
import { execSync } from 'node:child_process'
import { copyFileSync, mkdirSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { startGuix, type GuixMachine } from '../../support/guix.ts'
import { PROGRAMS } from '../../support/programs.ts'

const MANUAL = readFileSync(join(import.meta.dirname, '../../../docs/guix.md'), 'utf8')
const PATH = `${PROGRAMS}:/usr/sbin:/usr/bin`

/** Runs the manual's lines, and starts the daemon again as systemd would. `socket` gets the path of a service's. */
export async function setUp(
  directory: string,
  socket: string,
  { isUnprivileged = false } = {},
): Promise<GuixMachine> {
  const options = { root: join(directory, 'guix'), shared: [directory], isUnprivileged }
  const [, lines = ''] = /```sh\n(.*?)```/s.exec(MANUAL) ?? []
  {
    await using guix = await startGuix(options)
    await guix.output(`mkdir -p /run/mesh; ln -s ${socket} /run/mesh/node.sock`)
    await guix.output(`sudo() { "$@"; }; systemctl() { :; }\n${lines}`, { PATH })
  }
  // As SSH does with a banner. The daemon takes a line that begins like this for the hook's reply.
  const serve = join(directory, 'serve')
  writeFileSync(serve, '#!/bin/sh\necho "# Authorized users only #" >&2\nexec mesh-serve\n', {
    mode: 0o755,
  })
  const unit = join(options.root, 'etc/systemd/system/guix-daemon.service.d/mesh.conf')
  const variables = [...readFileSync(unit, 'utf8').matchAll(/^Environment=(\w+)=(.*)$/gm)]
  return startGuix({
    ...options,
    daemonEnv: {
      ...Object.fromEntries(variables.map(([, name, value]) => [name, value])),
      PATH,
      LC_ALL: 'C',
      MESH_GUIX_JOBS: '2',
      MESH_SERVE: serve,
    },
    daemonArgs: ['--no-substitutes', '--cache-failures'],
  })
}

/** Returns a variable with the `.drv` path of each derivation of offload.scm. */
export async function instantiate(
  guix: GuixMachine,
  directory: string,
): Promise<Record<string, string>> {
  const tools = join(directory, 'tools')
  mkdirSync(tools)
  copyFileSync('/bin/busybox', join(tools, 'busybox'))
  for (const name of ['cat', 'chmod', 'ln', 'mkdir', 'seq', 'sleep'])
    symlinkSync('busybox', join(tools, name))
  const printed = await guix.output(`guix repl ${import.meta.dirname}/offload.scm`, {
    TOOLS: tools,
  })
  return Object.fromEntries(
    printed
      .trim()
      .split('\n')
      .map((line) => line.split(' ')),
  )
}

/** Returns the names of the store items that the hook has moved. */
export const moved = (log: string, verb: 'sending' | 'receiving'): string[] =>
  [...log.matchAll(new RegExp(`^mesh: ${verb} \\S+?-(\\S+)$`, 'gm'))].map(([, name = '']) => name)

/** Runs the manual's line that gives the socket to the daemon's user. */
export function grantSocket(socket: string, uid: number): void {
  const [, line = ''] = /^ExecStartPost=\+(.*)$/m.exec(MANUAL) ?? []
  execSync(line.replace('guix-daemon', String(uid)).replace('/run/mesh/node.sock', socket))
}
