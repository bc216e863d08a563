/** Images in derivation files: syntax, resolution and error locations. */
import assert from 'node:assert/strict'
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { after, test } from 'node:test'
import { MeshError } from '../../../src/base/errors.ts'
import { defineGraph, path } from '../../../src/cli/api.ts'
import { ingestPlan } from '../../../src/cli/graph-file/ingest-plan.ts'
import { parseJsonText } from '../../../src/cli/graph-file/json.ts'
import type { ParsedFile } from '../../../src/cli/graph-file/parsed-file.ts'
import { parseDescription } from '../../../src/cli/graph-file/parse-description.ts'
import { outputsUsedBy, planGraph, type GraphPlan } from '../../../src/cli/graph-file/plan.ts'
import { parseToml } from '../../../src/cli/graph-file/toml.ts'
import { Upload } from '../../../src/client/upload/upload.ts'
import { makeAction } from '../../../src/wire/jobs/action.ts'
import type { Derivation, ExecutionPlatform } from '../../../src/wire/jobs/derivation.ts'
import { resolveDerivation } from '../../../src/wire/jobs/derivation-fields.ts'
import { cidOf, sha256 } from '../../../src/wire/core/digest.ts'
import type { ImageView } from '../../../src/wire/images/images.ts'

const directory = mkdtempSync(join(tmpdir(), 'mesh-image-graph-'))
after(() => rmSync(directory, { recursive: true }))
mkdirSync(join(directory, 'rootfs/dev'), { recursive: true })
writeFileSync(join(directory, 'rootfs/dev/null'), 'no device')
writeFileSync(join(directory, 'archive.tar'), 'no archive')

const SYSTEMS: Readonly<Record<string, string>> = {
  'debian-12': 'x86_64-linux',
  'debian-12-arm': 'aarch64-linux',
  tools: 'any',
  'golang:1': 'x86_64-linux',
  'cross:1': 'any',
}
const ENVS: Readonly<Record<string, Record<string, string>>> = {
  'golang:1': { PATH: '/go/bin', CC: 'gcc', GOPATH: '/go', out: '/out', src: '/src' },
  'cross:1': { CC: 'cross-gcc', LANG: 'C.UTF-8' },
}
const digestOf = (name: string): ImageView['digest'] => sha256(Buffer.from(name))
const named = (name: string): { kind: string; entry: unknown } => ({
  kind: 'entry',
  entry: { kind: 'dir', digest: digestOf(name), size: 100 },
})

const locatedOf = (text: string, language: 'toml' | 'json'): ParsedFile =>
  language === 'json' ? parseJsonText('f.mesh.json', text) : parseToml('f.mesh.toml', text)

function planOf(text: string, language: 'toml' | 'json' = 'toml'): GraphPlan {
  const parsedFile = locatedOf(text, language)
  return planGraph(parsedFile, parseDescription(parsedFile), {
    attributes: [],
    system: 'x86_64-linux',
  })
}

async function derivationsOf(
  text: string,
  language: 'toml' | 'json' = 'toml',
): Promise<readonly Derivation[]> {
  const parsedFile = locatedOf(text, language)
  let asks = 0
  const graph = await ingestPlan(
    {
      parsedFile,
      directory,
      upload: new Upload(),
      inputOfCid: () => assert.fail('no input is named by a CID'),
      entryOfCid: async () => ({ kind: 'dir', digest: digestOf('stored'), size: 5 }),
      async imageOf(name) {
        asks += 1
        const system = SYSTEMS[name]
        if (system === undefined)
          throw new MeshError('MESH0601', `there is no image ${JSON.stringify(name)}`, {
            hints: ['did you mean debian-12?'],
          })
        const digest = digestOf(name)
        return {
          name,
          digest,
          size: 100,
          cid: cidOf(digest, 'object'),
          system,
          label: '',
          sizeBytes: 0,
          fileCount: 0,
          version: 1,
          by: '',
          at: '',
          stores: [],
          from: { peerId: '', name: '' },
          env: ENVS[name],
        }
      },
    },
    planOf(text, language),
    'f.mesh.toml',
  )
  assert.ok(asks <= Object.keys(SYSTEMS).length, 'a name was asked for twice')
  return graph.derivations
}

const one = (lines: string): string => `mesh = 1\n[derivation.a]\nbuilder = "/bin/sh"\n${lines}\n`
async function only(text: string): Promise<Derivation> {
  const [first] = await derivationsOf(text)
  assert(first !== undefined)
  return first
}

test('image-graph: an image name resolves to its current tree', async () => {
  const { image, sealed } = await only(one('needs.image = "debian-12"'))
  assert.deepEqual(image, [named('debian-12')])
  assert.equal(sealed, true)
})

test('image-graph: layers keep their order, and a directory is imported without its /dev', async () => {
  const cid = cidOf(digestOf('stored'), 'object')
  const { image = [] } = await only(
    one(`needs.image = ["tools", { path = "rootfs" }, { cid = "${cid}" }, "debian-12"]`),
  )
  assert.deepEqual(image[0], named('tools'))
  assert.deepEqual(image[3], named('debian-12'))
  assert.deepEqual(image[2], {
    kind: 'entry',
    entry: { kind: 'dir', digest: digestOf('stored'), size: 5 },
  })
  const empty = await only(one('needs.image = { path = "rootfs" }'))
  assert.deepEqual(image[1], empty.image?.[0])
})

const BUILT = `mesh = 1
[derivation.rootfs]
builder = "/bin/sh"
[derivation.a]
builder = "/bin/sh"
needs.image = { output = "rootfs" }
[[derivation.a.when]]
host = "aarch64-linux"
image = ["tools", { output = "rootfs.out" }]
`
test("image-graph: another derivation's output can be an image, and is built first", async () => {
  const plan = planOf(BUILT)
  assert.deepEqual(
    plan.derivations.map(({ name }) => name),
    ['rootfs', 'a'],
  )
  assert.deepEqual(plan.wanted, ['a'])
  assert.deepEqual(
    plan.derivations.map((derivation) => outputsUsedBy(derivation).length),
    [0, 2],
  )
  const [, a] = await derivationsOf(BUILT)
  assert.deepEqual(a?.image, [{ kind: 'output', derivation: 'rootfs', output: 'out' }])
  assert.deepEqual(a?.variants[0]?.image?.[1], a?.image?.[0])
})

test('image-graph: a variant can replace or drop the image, and its "machine" key selects emulation', async () => {
  const { image, variants } = await only(
    one(`system = "aarch64-linux"
needs.image = "debian-12-arm"
[[derivation.a.when]]
host = "x86_64-linux"
image = "debian-12"
[[derivation.a.when]]
host = "aarch64-linux"
machine = "x86_64-linux"
args = ["slowly"]
[[derivation.a.when]]
host = "riscv64-linux"
image = []`),
  )
  assert.deepEqual(image, [named('debian-12-arm')])
  assert.deepEqual(
    variants.map(({ host, machine, image: own }) => [host, machine, own]),
    [
      ['x86_64-linux', undefined, [named('debian-12')]],
      ['aarch64-linux', 'x86_64-linux', undefined],
      ['riscv64-linux', undefined, []],
    ],
  )
})

test("image-graph: a derivation for any system is restricted to its image's system", async () => {
  const { hosts } = await only(one('system = "any"\nneeds.image = ["tools", "debian-12-arm"]'))
  assert.deepEqual(hosts, ['aarch64-linux'])
  assert.deepEqual((await only(one('system = "any"\nneeds.image = "tools"'))).hosts, [])
})

test('image-graph: the isolation level decides whether a build is hermetic, and an empty list clears the default image', async () => {
  assert.equal((await only(one('needs.isolation = "host"'))).sealed, false)
  assert.equal((await only(one('needs.isolation = "namespace"'))).sealed, true)
  assert.equal(
    (await only(one('needs.isolation = "image"\nneeds.image = "debian-12"'))).sealed,
    true,
  )
  const [a] = await derivationsOf(
    `${one('needs.image = []')}[defaults]\nneeds.image = "debian-12"\n`,
  )
  assert.equal(a?.image, undefined)
  const [b] = await derivationsOf(`${one('')}[defaults]\nneeds.image = "debian-12"\n`)
  assert.deepEqual(b?.image, [named('debian-12')])
})

test('image-graph: a kernel is an image, or the output of another derivation', async () => {
  const inVm = (lines: string): string => one(`needs.isolation = "vm"\n${lines}`)
  const { vm, needs } = await only(inVm('needs.kernel = "debian-12"\nrun.root = true'))
  assert.deepEqual(vm, { isRoot: true, kernel: named('debian-12') })
  assert.deepEqual(needs.features, ['newer-mesh-for-vm'])
  const made = `${inVm('needs.kernel = { output = "linux" }')}[derivation.linux]\nbuilder = "make"\n`
  const [first, second] = await derivationsOf(made)
  assert.equal(first?.name, 'linux')
  assert.equal(second && resolveDerivation(second, () => undefined), undefined)
})

const BAD: readonly (readonly [what: string, lines: string, where: string, message: RegExp])[] = [
  ['no name of an image', 'needs.image = "Debian 12"', '4:15', /name of an image has 1-64/],
  ['a number', 'needs.image = 12', '4:15', /expected the name of an image/],
  ['a key too many', 'needs.image = { path = "x", cid = "y" }', '4:15', /expected the name of/],
  ['a directory that is not there', 'needs.image = { path = "gone" }', '4:24', /does not exist/],
  ['an archive', 'needs.image = { path = "archive.tar" }', '4:24', /no directory/],
  [
    'an image for other machines',
    'needs.image = "debian-12-arm"',
    '4:15',
    /debian-12-arm is for aarch64-linux, and a may be built on x86_64-linux/,
  ],
  [
    'an image for other machines in a variant',
    '[[derivation.a.when]]\nhost = "aarch64-linux"\nimage = "debian-12"',
    '6:9',
    /debian-12 is for x86_64-linux, and a may be built on aarch64-linux/,
  ],
  ['an isolation of no kind', 'needs.isolation = "jail"', '4:19', /"namespace" or "image" or "vm"/],
  ['root outside of a virtual machine', 'run.root = true', '4:5', /add needs.isolation = "vm"/],
  ['a kernel outside of one', 'needs.kernel = "debian-12"', '4:7', /add needs.isolation = "vm"/],
  ['an unsealed one', 'sealed = false\nneeds.isolation = "vm"', '5:7', /is always hermetic/],
  [
    'a kernel for other machines',
    'needs.isolation = "vm"\nneeds.kernel = "debian-12-arm"',
    '5:16',
    /is for aarch64-linux/,
  ],
  [
    'an image without walls',
    'needs.isolation = "host"\nneeds.image = "debian-12"',
    '4:7',
    /takes its place/,
  ],
  [
    'walls on the host',
    'sealed = true\nneeds.isolation = "host"',
    '5:7',
    /\(hermetic\) requires one/,
  ],
  ['an image that is missing', 'needs.isolation = "image"', '4:7', /needs an image/],
  ['an unsealed image', 'sealed = false\nneeds.image = "debian-12"', '5:7', /is always hermetic/],
  [
    'an unsealed namespace',
    'sealed = false\nneeds.isolation = "namespace"',
    '5:7',
    /is always hermetic/,
  ],
  [
    'two variants of one kind',
    '[[derivation.a.when]]\nhost = "x86_64-linux"\nmachine = "aarch64-linux"\n[[derivation.a.when]]\nhost = "x86_64-linux"\nmachine = "aarch64-linux"',
    '4:16',
    /two blocks of "when" are for the host "x86_64-linux" on machines of aarch64-linux/,
  ],
]
for (const [what, lines, where, message] of BAD)
  test(`image-graph: ${what} is rejected with its location`, async () => {
    await assert.rejects(derivationsOf(one(lines)), (error) => {
      assert.ok(error instanceof MeshError, String(error))
      assert.match(error.message, message)
      assert.equal(error.where, `f.mesh.toml:${where}`, error.message)
      return true
    })
  })

test('image-graph: generators specify images by name, path, CID or output', async () => {
  const description = defineGraph((graph) => {
    const rootfs = graph.derivation('rootfs', { builder: '/bin/sh', args: [] })
    graph.derivation('a', {
      builder: '/bin/sh',
      needs: { image: [rootfs.out, path('rootfs'), 'debian-12'], isolation: 'image' },
      when: [{ host: 'aarch64-linux', machine: 'x86_64-linux', image: 'debian-12-arm' }],
    })
  })
  const [, a] = await derivationsOf(JSON.stringify(description), 'json')
  assert.deepEqual(
    a?.image?.map((layer) => layer.kind),
    ['output', 'entry', 'entry'],
  )
  assert.deepEqual(a?.variants[0]?.image, [named('debian-12-arm')])
  assert.equal(a?.variants[0]?.machine, 'x86_64-linux')
})

/** Returns a build's environment variables, without HOME, TMPDIR and TZ. */
function envAt(
  derivation: Derivation | undefined,
  place: ExecutionPlatform,
): Record<string, string> {
  const resolved = resolveDerivation(derivation ?? assert.fail(), () => undefined) ?? assert.fail()
  const { HOME: _, TMPDIR: __, TZ: ___, ...env } = makeAction(resolved, place, digestOf('')).env
  return env
}

test('image-graph: the derivation, its inputs and its outputs override image variables', async () => {
  const [derivation] = await derivationsOf(`mesh = 1
[derivation.a]
builder = "sh"
env.GOPATH = "/mine"
inputs.src = { path = "archive.tar" }
needs.image = ["cross:1", "golang:1"]
`)
  assert.deepEqual(envAt(derivation, { system: 'x86_64-linux' }), {
    PATH: '/go/bin',
    CC: 'cross-gcc',
    GOPATH: '/mine',
    LANG: 'C.UTF-8',
    LC_ALL: '',
    src: '/build/in/src',
    out: '/build/out/out',
  })
})

test('image-graph: a variant gets only the variables of its own image', async () => {
  const [derivation] = await derivationsOf(`mesh = 1
[derivation.a]
builder = "sh"
env.GOPATH = "/mine"
needs.image = "golang:1"
[[derivation.a.when]]
host = "aarch64-linux"
image = "cross:1"
[[derivation.a.when]]
host = "riscv64-linux"
image = []
[[derivation.a.when]]
host = "x86_64-linux"
machine = "aarch64-linux"
env.CC = "emulated"
`)
  const plain = { PATH: '/usr/bin:/bin', LC_ALL: 'C', GOPATH: '/mine', out: '/build/out/out' }
  const inGo = { ...plain, PATH: '/go/bin', CC: 'gcc', src: '/src' }
  for (const [place, env] of [
    [{ system: 'x86_64-linux' }, inGo],
    [
      { system: 'x86_64-linux', machine: 'aarch64-linux' },
      { ...inGo, CC: 'emulated' },
    ],
    [{ system: 'aarch64-linux' }, { ...plain, CC: 'cross-gcc', LANG: 'C.UTF-8', LC_ALL: '' }],
    [{ system: 'riscv64-linux' }, plain],
  ] as const)
    assert.deepEqual(envAt(derivation, place), env, JSON.stringify(place))
})
