/**
 * Serves Nix's remote builder protocol (`nix-store --serve`), which the build hook for Guix also uses.
 *
 * A path is valid if any node has it, so that a client uploads only the paths that the whole mesh lacks.
 */
import { MeshError } from '../../base/errors.ts'
import { buildLimitsOf } from '../../nix/build-limits.ts'
import { NIX_BUILD_TIME_LIMITS } from '../../nix/mesh-derivation.ts'
import { nixHash } from '../../nix/narinfo.ts'
import { CommandReader, encodeFields, type CommandField } from './command-reader.ts'
import { DAEMON_CLIENT_MAGIC, serveDaemonProtocol } from './daemon-session.ts'
import { GUIX_COMMAND, GuixCommands } from './guix-commands.ts'
import { offerInput, type NixClient, type ServeDeps } from './session.ts'
import { buildDerivation } from './single-build.ts'
import type { LocatedNixObject } from './nix-objects.ts'

const CLIENT_MAGIC = 0x390c9deb
const SERVER_MAGIC = 0x5452eecb
/** Protocol version 2.5, which all clients since Nix 2.4 support. Later additions are not needed. */
const VERSION = (2 << 8) | 5

/** Serves commands until EOF, in the protocol that the client starts. Throws MESH0210 on a protocol error. */
export async function serveNix(deps: ServeDeps, client: NixClient): Promise<void> {
  const reader = new CommandReader(client.input)
  const magic = await reader.number()
  if (magic === DAEMON_CLIENT_MAGIC) return serveDaemonProtocol(deps, client, reader)
  if (magic !== CLIENT_MAGIC)
    throw new MeshError(
      'MESH0210',
      'the client does not speak the protocol of nix-store --serve or nix-daemon',
    )
  await client.write(encodeFields([SERVER_MAGIC, VERSION]))
  const minor = (await reader.number()) & 0xff
  const session = new Session(deps, client, { reader, minor })
  while (!(await reader.isAtEnd())) await session.answer(await reader.command())
}

class Session {
  readonly #deps: ServeDeps
  readonly #client: NixClient
  readonly #reader: CommandReader
  readonly #minor: number
  readonly #guix: GuixCommands

  constructor(
    deps: ServeDeps,
    client: NixClient,
    { reader, minor }: { readonly reader: CommandReader; readonly minor: number },
  ) {
    this.#deps = deps
    this.#client = client
    this.#reader = reader
    this.#minor = Math.min(minor, VERSION & 0xff)
    this.#guix = new GuixCommands(deps, client, { reader, minor })
  }

  async answer(command: number): Promise<void> {
    switch (command) {
      case 1:
        return this.#queryValidPaths()
      case 2:
        return this.#queryPathInfos()
      case 3:
        return this.#dumpStorePath()
      case 7:
        return this.#queryClosure()
      case 8:
        return this.#buildDerivation()
      case 9:
        return this.#addToStoreNar()
      case GUIX_COMMAND.offer:
        return this.#guix.offer()
      case GUIX_COMMAND.obtain:
        return this.#guix.obtain()
      case GUIX_COMMAND.build:
        return this.#guix.build()
      default:
        throw new MeshError('MESH0210', `the mesh does not answer command ${command} of Nix`)
    }
  }

  async #queryValidPaths(): Promise<void> {
    await this.#reader.number() // The `lock` flag is ignored: valid paths are kept in any case.
    await this.#reader.number() // The `substitute` flag is ignored: paths are substituted on demand.
    const paths = await this.#reader.texts()
    // Nix uploads what a failing upstream cannot confirm.
    const found = await this.#deps.objects.locate(paths, this.#client.signal, { fallback: true })
    this.#deps.keep(found.keys())
    await this.#send([paths.filter((path) => found.has(path))])
  }

  async #queryPathInfos(): Promise<void> {
    const found = await this.#findAll(await this.#reader.texts())
    const fields: CommandField[] = []
    for (const { path, nar, references } of found.values()) {
      fields.push(path, '', references, nar.sizeBytes, nar.sizeBytes)
      if (this.#minor >= 4) fields.push(`sha256:${nixHash(nar)}`, '', [])
    }
    await this.#send([...fields, ''])
  }

  async #queryClosure(): Promise<void> {
    await this.#reader.number() // include outputs: ignored, the mesh does not track them
    const all = new Set(await this.#reader.paths())
    for (let next = [...all]; next.length > 0;) {
      const found = await this.#findAll(next)
      const missing = next.find((path) => !found.has(path))
      if (missing !== undefined) throw new MeshError('MESH0501', `no node has ${missing}`)
      const named = new Set([...found.values()].flatMap(({ references }) => references))
      next = [...named.difference(all)]
      for (const path of next) all.add(path)
    }
    await this.#send([[...all]])
  }

  async #dumpStorePath(): Promise<void> {
    const path = await this.#reader.path()
    const object = (await this.#findAll([path])).get(path)
    if (object === undefined) throw new MeshError('MESH0501', `no node has ${path}`)
    const { objects } = this.#deps
    await objects.obtain(object, this.#client.signal)
    await objects.pourArchive(object, this.#client.write, this.#client.signal)
  }

  async #addToStoreNar(): Promise<void> {
    const { store, objects, announce } = this.#deps
    const object = await this.#reader.object(await this.#reader.pathInfo(), store)
    if (this.#guix.sendsDerivations) await offerInput(this.#deps, object, this.#client.signal)
    else await objects.upload(object, announce, this.#client.signal)
    this.#deps.keep([object.path])
    await this.#send([1])
  }

  async #findAll(paths: readonly string[]): Promise<Map<string, LocatedNixObject>> {
    const found = await this.#deps.objects.findAll(paths, this.#client.signal)
    this.#deps.keep(found.keys())
    return found
  }

  async #buildDerivation(): Promise<void> {
    const path = await this.#reader.text()
    const derivation = await this.#reader.derivation()
    const maxSilentS = await this.#reader.number()
    const timeoutS = await this.#reader.number()
    const maxLogBytes = this.#minor >= 2 ? await this.#reader.number() : 0
    if (this.#minor >= 3) {
      await this.#reader.number() // Skip the number of times to repeat the build.
      await this.#reader.number() // Skip the flag that requires repeated builds to be identical.
    }
    const run = {
      ...NIX_BUILD_TIME_LIMITS,
      // Nix also sends 0 for a limit that was never set, so that keeps the default.
      ...buildLimitsOf({
        timeoutMs: timeoutS * 1000 || undefined,
        maxSilentMs: maxSilentS * 1000 || undefined,
        maxLogBytes: maxLogBytes || undefined,
      }),
    }
    const { tell, signal } = this.#client
    const result = await buildDerivation(
      this.#deps,
      { path, derivation, run },
      {
        signal,
        notice: (text) => tell(Buffer.from(`mesh: ${text}\n`)),
        started: async () => ({ write: async (bytes) => tell(bytes), end: async () => undefined }),
      },
    )
    await this.#send(this.#minor >= 3 ? result : result.slice(0, 2))
  }

  #send(fields: readonly CommandField[]): Promise<void> {
    return this.#client.write(encodeFields(fields))
  }
}
