/** The root's secrets, with the users who may use each and the nodes that may receive it. Kept in one private file. */
import * as z from 'zod'
import type { Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import { readPrivateObject } from '../../io/fs/private-file.ts'
import { encodeObject } from '../../wire/codec/cbor.ts'
import type { RequestWire } from '../../wire/work/journal-records.ts'
import {
  SECRETS_MAX,
  StoredSecret,
  type PutSecretRequest,
  type SecretView,
} from '../../wire/trust/secrets.ts'
import type { Document } from '../state/documents.ts'
import { belongsToPrincipal } from './denied.ts'

/** A longer name that no secret has may be a token. */
const SHOWN_CHARS_MAX = 19
const Stored = z.array(StoredSecret).max(SECRETS_MAX)

export class SecretVault {
  readonly #clock: Clock
  readonly #document: Document
  readonly #secrets: Map<string, StoredSecret>

  /** Throws MESH0104 if other users may read the secrets, MESH0109 if they are damaged. */
  constructor({ clock }: { readonly clock: Clock }, document: Document) {
    const secrets = readPrivateObject(Stored, document, {
      holds: 'the secrets of the mesh',
      without: 'give them again with `mesh secret set`',
    })
    this.#clock = clock
    this.#document = document
    this.#secrets = new Map(secrets?.map((secret) => [secret.name, secret]))
  }

  list(): SecretView[] {
    return [...this.#secrets.values()].map(viewOf).toSorted((a, b) => (a.name < b.name ? -1 : 1))
  }

  async put(name: string, { value, ...rights }: PutSecretRequest, by: string): Promise<SecretView> {
    if (!this.#secrets.has(name) && this.#secrets.size >= SECRETS_MAX)
      throw new MeshError('MESH0211', `${SECRETS_MAX} secrets are kept, and that is the limit`)
    const bytes = new Uint8Array(Buffer.from(value, 'base64'))
    const secret = { name, ...rights, value: bytes, by, atWallMs: this.#clock.wallMs() }
    this.#secrets.set(name, secret)
    await this.#write()
    return viewOf(secret)
  }

  async remove(name: string): Promise<SecretView> {
    const secret = this.#find(name)
    this.#secrets.delete(name)
    await this.#write()
    return viewOf(secret)
  }

  /** Removes a member's access to all secrets, so that a later member with the same name does not inherit it. */
  async disown(member: string): Promise<void> {
    const isOfIt = (user: string): boolean => belongsToPrincipal(user, { user: member })
    const concerned = [...this.#secrets.values()].filter(({ by, users }) =>
      [by, ...users].some(isOfIt),
    )
    for (const secret of concerned)
      this.#secrets.set(secret.name, {
        ...secret,
        users: secret.users.filter((user) => !isOfIt(user)),
        by: isOfIt(secret.by) ? `former ${secret.by}` : secret.by,
      })
    if (concerned.length > 0) await this.#write()
  }

  /** Checks the user's access and restricts the request to nodes that may get its secrets. Throws MESH0601, MESH0603. */
  admit(request: RequestWire): RequestWire {
    if (!usesSecrets(request)) return request
    const derivations = request.graph.derivations.map((derivation) => {
      const { credentials = [] } = derivation.run
      if (credentials.length === 0) return derivation
      const tags = credentials.map((name) => `tag:${this.#usable(name, request.user).tag}`)
      const features = [...new Set([...derivation.needs.features, ...tags])]
      return { ...derivation, needs: { ...derivation.needs, features } }
    })
    return { ...request, graph: { ...request.graph, derivations } }
  }

  /** Returns secret values for a node. Checks the users again, since access may have been revoked. Throws MESH0603. */
  release(
    names: readonly string[],
    to: {
      readonly name: string
      readonly tags: readonly string[] | 'all'
      readonly users: readonly string[]
    },
  ): { readonly name: string; readonly value: Uint8Array }[] {
    return names.map((name) => {
      for (const user of to.users) this.#usable(name, user)
      const { tag, value } = this.#find(name)
      if (to.tags === 'all' || to.tags.includes(tag)) return { name, value }
      throw new MeshError(
        'MESH0603',
        `${to.name} is not given the secret ${name}: it lacks the tag ${tag}`,
      )
    })
  }

  #usable(name: string, user: string): StoredSecret {
    const secret = this.#find(name)
    const isFor = (one: string): boolean => one === '*' || belongsToPrincipal(user, { user: one })
    if ([secret.by, ...secret.users].some(isFor)) return secret
    throw new MeshError('MESH0603', `${user} may not use the secret ${name}`, {
      hints: [`an operator allows it: mesh secret set ${name} --tag ${secret.tag} --user ${user}`],
    })
  }

  #find(name: string): StoredSecret {
    const secret = this.#secrets.get(name)
    if (secret !== undefined) return secret
    // Nix's `impure-env` takes the token itself where mesh takes a name, and the error may end up in a public log.
    const shown = name.length > SHOWN_CHARS_MAX ? `${name.slice(0, 4)}…` : name
    throw new MeshError('MESH0601', `this mesh has no secret ${JSON.stringify(shown)}`, {
      hints: ['list them: mesh secret ls', `make it: mesh secret set ${shown} --tag TAG`],
    })
  }

  #write(): Promise<void> {
    return this.#document.write(() => encodeObject(Stored, [...this.#secrets.values()]))
  }
}

export const usesSecrets = ({ graph }: Pick<RequestWire, 'graph'>): boolean =>
  graph.derivations.some(({ run }) => (run.credentials ?? []).length > 0)

const viewOf = ({ name, tag, users, by, atWallMs }: StoredSecret): SecretView => ({
  name,
  tag,
  users: [...users],
  by,
  at: new Date(atWallMs).toISOString(),
})
