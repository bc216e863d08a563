/** Roots that share an etcd and keep their ports across restarts. */
import assert from 'node:assert/strict'
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { z } from 'zod'
import { run } from '../../../scripts/cluster.ts'
import { RootsView } from '../../../src/wire/trust/roots.ts'
import { MESH_NODE } from '../../support/programs.ts'
import { freePort, tcp, until, type Daemon, type Desk, type Mesh } from '../meshes.ts'

export async function printed(desk: Desk, ...args: readonly string[]): Promise<string> {
  const { code, stdout, stderr } = await desk.mesh(...args)
  assert.equal(code, 0, `mesh ${args.join(' ')}: ${stderr}`)
  return stdout
}

export class SeveralRoots {
  readonly running = new Map<string, Daemon>()
  readonly #mesh: Mesh
  readonly #ports = new Map<string, readonly [nodes: number, http: number]>()

  /** These keep the name that they joined with, and get their role from their token. */
  readonly #joined = new Set<string>()

  constructor(mesh: Mesh) {
    this.#mesh = mesh
  }

  async start(name: string, ...args: readonly string[]): Promise<Daemon> {
    const [nodes, http] = this.#ports.get(name) ?? [await freePort(), await freePort()]
    this.#ports.set(name, [nodes, http])
    const options = {
      name,
      ...(!this.#joined.has(name) && { role: 'root' }),
      isProcess: true,
      listen: tcp(nodes),
    }
    const daemon = await this.#mesh.start({
      ...options,
      args: ['--http', `127.0.0.1:${http}`, ...args],
    })
    this.running.set(name, daemon)
    return daemon
  }

  /** Adds a root by a token of the leader, unless its data directory exists. */
  async add(name: string, ...args: readonly string[]): Promise<Daemon> {
    const data = join(this.#mesh.directory, name)
    if (!existsSync(data)) {
      const token = await printed(
        this.#mesh.desk(await this.leader()),
        'token',
        'create',
        '-q',
        '--role',
        'root',
      )
      const joined = await run(MESH_NODE, ['join', '--data', data, '--name', name, token.trim()])
      assert.equal(joined.code, 0, joined.stderr)
      this.#joined.add(name)
    }
    return this.start(name, ...args)
  }

  urlOf(name: string): string {
    return `http://127.0.0.1:${this.#ports.get(name)?.[1]}`
  }

  async kill(name: string): Promise<void> {
    await this.running.get(name)?.kill()
    this.running.delete(name)
  }

  /** Waits for a root that answers as the leader. `except` is not asked, since it may be paused. */
  leader(except?: string): Promise<Daemon> {
    return until('a leader', async () => {
      for (const daemon of this.running.values())
        if (
          daemon.name !== except &&
          (await this.#mesh.desk(daemon).ask(z.unknown(), '/api/whoami')) !== undefined
        )
          return daemon
      return undefined
    })
  }
}

/** Waits until the roots are in these states, as `NAME:STATE` in the order of their names. */
export function untilRoots(desk: Desk, ...states: readonly string[]): Promise<RootsView> {
  return until(states.join(), async () => {
    const view = await desk.ask(RootsView, '/api/roots')
    return view?.roots.map(({ name, state }) => `${name}:${state}`).join() === states.join()
      ? view
      : undefined
  })
}

/** Waits for a problem in `mesh root ls`, which also works on a standby. */
export const untilRootProblem = (desk: Desk, pattern: RegExp): Promise<string> =>
  until(`the problem ${pattern}`, async () =>
    (await desk.ask(RootsView, '/api/roots'))?.problems.find((text) => pattern.test(text)),
  )
