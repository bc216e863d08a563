/** The cases of the rule for store paths that a running mesh rarely meets. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { encodeClosure, type Closure, type NixObject } from '../../src/nix/closure.ts'
import { agreeOn, contentIdOf, type Offer } from '../../src/nix/path-agreement.ts'
import { fixedOutputPath } from '../../src/nix/store-path.ts'
import { refOfBytes, sha256 } from '../../src/wire/core/digest.ts'
import type { PathDecision } from '../../src/wire/jobs/path-decisions.ts'

const pathOf = (name: string) => `/nix/store/${name.charAt(0).repeat(32)}-${name}`
const object = (name: string, text: string, ...references: string[]): NixObject => ({
  path: pathOf(name),
  entry: { kind: 'file', ...refOfBytes(Buffer.from(text)), executable: false },
  nar: { sha256: sha256(text), sizeBytes: 1 },
  references: references.map(pathOf),
})

/** The first object is the output. */
function offered(...objects: NixObject[]) {
  const closure = new Map(objects.map((one) => [one.path, one]))
  const { digest, size } = encodeClosure(closure).entry
  return { ref: { digest, size }, objects: closure, output: objects[0]?.path }
}
const input = (...objects: NixObject[]) => ({ ...offered(...objects), output: undefined })

class Mesh {
  readonly decisions = new Map<string, PathDecision>()
  readonly closures = new Map<string, Closure>()

  agree(closures: Offer['closures'], origin: Omit<Offer, 'closures'> = {}) {
    const agreement = this.ask({ closures, ...origin })
    assert.equal(agreement.kind, 'agreed')
    for (const { ref, objects } of agreement.closures) this.closures.set(ref.digest, objects)
    for (const one of agreement.decisions) this.decisions.set(one.path, one)
    return agreement
  }

  ask(offer: Offer) {
    return agreeOn(offer, {
      decisionOf: (path) => this.decisions.get(path),
      closureAt: ({ digest }) => this.closures.get(digest) ?? 'lost',
    })
  }

  drop({ path }: NixObject) {
    const decision = this.decisions.get(path)
    assert(decision !== undefined)
    this.decisions.set(path, { ...decision, isDropped: true, droppedAtWall: 100 })
  }

  has(one: NixObject) {
    const decision = this.decisions.get(one.path)
    return decision?.content === contentIdOf(one) && decision.isDropped !== true
  }
}

test("path agreement: the mesh's object brings its own references into a closure", () => {
  const mesh = new Mesh()
  const [uploaded, needed] = [object('a', 'uploaded', 'b'), object('b', 'needed')]
  for (const one of [needed, uploaded]) mesh.agree([offered(one)], { isUpload: true })
  const top = object('d', 'top', 'a')
  const { closures } = mesh.agree([offered(top, object('a', 'built', 'c'), object('c', 'other'))])
  assert.deepEqual(closures, [offered(top, uploaded, needed)])
})

test('path agreement: it asks for the closure of a decision only if the contents differ', () => {
  const mesh = new Mesh()
  const first = offered(object('a', 'first'))
  mesh.agree([first])
  const known = {
    decisionOf: (path: string) => mesh.decisions.get(path),
    closureAt: () => undefined,
  }
  assert.equal(agreeOn({ closures: [first] }, known).kind, 'agreed')
  assert.deepEqual(agreeOn({ closures: [offered(object('a', 'second'))] }, known), {
    kind: 'undecided',
    closures: [first.ref],
  })
})

test('path agreement: another content is refused, unless no node has the first', () => {
  const mesh = new Mesh()
  const [first, second] = [object('a', 'first'), object('a', 'second')]
  mesh.agree([offered(first)])
  assert.deepEqual(mesh.agree([offered(second)], { isUpload: true }).refused, [first.path])
  assert(mesh.has(first))
  mesh.closures.clear()
  assert.deepEqual(mesh.agree([offered(second)]).refused, [])
  assert(mesh.has(second))
})

test('path agreement: the other output of a refused build is valid only once it is needed', () => {
  const mesh = new Mesh()
  mesh.agree([offered(object('a', 'uploaded'))], { isUpload: true })
  const debug = object('b', 'built')
  const build = [offered(object('a', 'built')), offered(debug)]
  assert.deepEqual(mesh.agree(build).mixed, [])
  assert(!mesh.has(debug))
  assert.deepEqual(mesh.agree(build, { isWanted: true }).mixed, [debug.path])
  assert(mesh.has(debug))
})

test('path agreement: only a new build or an upload brings a dropped content back', () => {
  const mesh = new Mesh()
  const bad = object('a', 'bad')
  mesh.agree([offered(bad)])
  mesh.drop(bad)
  assert.deepEqual(mesh.ask({ closures: [offered(bad)], isCached: true }), {
    kind: 'dropped',
    path: bad.path,
  })
  assert.equal(mesh.ask({ closures: [input(bad)] }).kind, 'dropped')
  mesh.agree([input(bad)], { imports: [bad.path] })
  mesh.agree([offered(object('b', 'user', 'a'), bad)])
  assert(!mesh.has(bad))
  mesh.agree([offered(bad)])
  assert(mesh.has(bad))
})

test('path agreement: no result from before a drop returns, whatever the path has had since', () => {
  const mesh = new Mesh()
  const [first, second] = [object('a', 'first'), object('a', 'second')]
  const hit = (atWall: number) => ({
    closures: [offered(first)],
    isCached: true,
    built: { by: 'worker', atWall },
  })
  for (const one of [first, second]) {
    mesh.agree([offered(one)])
    mesh.drop(one)
  }
  assert.equal(mesh.ask(hit(99)).kind, 'dropped')
  assert.equal(mesh.ask(hit(101)).kind, 'agreed')
  mesh.agree([offered(object('b', 'user', 'a'), first)])
  assert(!mesh.has(first))
  mesh.agree([offered(second)])
  mesh.closures.clear()
  assert.equal(mesh.ask(hit(99)).kind, 'dropped')
})

test('path agreement: a source is served only if an output refers to it', () => {
  const mesh = new Mesh()
  const plain = object('a', 'private')
  const path = fixedOutputPath('/nix/store', 'a', { algorithm: 'r:sha256', hex: plain.nar.sha256 })
  const source = { ...plain, path }
  mesh.agree([input(source), input(plain)])
  assert.deepEqual([mesh.has(source), mesh.has(plain)], [false, true])
  mesh.agree([offered({ ...object('b', 'user'), references: [path] }, source)])
  assert(mesh.has(source))
})
