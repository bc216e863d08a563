/** The steps of docs/operating.md that the scenarios share. */
import assert from 'node:assert/strict'
import { randomUUID } from 'node:crypto'
import { USER, type Machine } from './machine.ts'
import { debianPackage, type Version } from './packages.ts'
import type { Site } from './site.ts'

/** Where a root looks for the program that it serves to arm64 machines. */
export const ARM64_PROGRAM = '/var/lib/mesh/programs/mesh-linux-arm64'

/** Returns what dpkg and the package have printed. */
export async function installPackage(machine: Machine, version: Version): Promise<string> {
  await machine.copy(debianPackage(version), '/var/tmp/mesh.deb')
  return await machine.output('dpkg -i /var/tmp/mesh.deb')
}

/** Boots the first machine, `head`. It is a container, so that only the machine under test is emulated. */
export async function bootRoot(
  site: Site,
  { version = 'current', isWorker = false }: { version?: Version; isWorker?: boolean } = {},
): Promise<Machine> {
  const head = await site.boot('head', 'container')
  await installPackage(head, version)
  const roles = isWorker ? '' : '--role root,store'
  await head.output(`mesh-node install-service --listen :7421 --http :7420 ${roles}`)
  return head
}

/** Returns the line of `mesh token create` for a machine without mesh. */
export async function printedLine(head: Machine): Promise<string> {
  const printed = await head.output('mesh token create')
  const [, line] = /^ +(.*\bcurl .+)$/m.exec(printed) ?? []
  assert(line !== undefined, printed)
  return line
}

export async function untilReady(head: Machine, { name }: Machine): Promise<void> {
  await head.until(`mesh nodes | grep -E '^\\W*${name} .* ready'`)
}

/** Returns a sandboxed derivation that no cache has. */
export const job = (script: string, more: object = {}): object => ({
  builder: '/bin/sh',
  args: ['-ec', `${script}\n# ${randomUUID()}`],
  ...more,
})

/** Returns a script that submits the derivations from a new directory, and stays in it. */
export const submit = (derivation: Readonly<Record<string, object>>, flags = ''): string =>
  `cd "$(mktemp -d)"
cat >graph.json <<'END'
${JSON.stringify({ mesh: 1, derivation })}
END
mesh submit graph.json ${flags}`

/** Checks that a job which `user` submits on this machine is built. */
export async function assertBuilds(machine: Machine, user = 'root'): Promise<void> {
  const script = `${submit({ hello: job('echo built >$out') })}\ncat result/hello`
  assert.match(await machine.output(script, user), /\nbuilt$/)
}

/** Checks that the machine's node answers, and that `head` is its root. */
export async function assertMember(machine: Machine, user = 'root'): Promise<void> {
  await machine.until(
    `mesh status --json | grep '"root":{"name":"head",[^}]*"connected":true'`,
    user,
  )
}

/** Returns the command line of the node that systemd runs. */
export const commandOfNode = (machine: Machine): Promise<string> =>
  machine.output(`tr '\\0' ' ' </proc/$(systemctl show -P MainPID mesh-node)/cmdline`)

/**
 * Runs `work` while `count` commands of the ordinary user wait for their jobs, and checks that each gets its result.
 * `machine` must be the only worker.
 */
export async function underWaitingClients(
  { head, machine, count }: { head: Machine; machine: Machine; count: number },
  work: () => Promise<void>,
): Promise<void> {
  await machine.output(`usermod -aG mesh ${USER}`)
  await head.output(`mesh drain ${machine.name}`)
  const clients = Promise.all(
    Array.from({ length: count }, () =>
      machine.run(`${submit({ waits: job('echo waited >$out') })}\ncat result/waits`, USER),
    ),
  )
  await head.until(`mesh status --json | grep '"requests":{"active":${count},'`)
  await work()
  await head.output(`mesh undrain ${machine.name}`)
  for (const { code, stdout, stderr } of await clients) {
    assert.equal(code, 0, stderr)
    assert.match(stdout, /^waited$/m)
  }
}
