/** Checks the Compose and Kubernetes files against the node's settings and requirements. No container is started. */
import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { test } from 'node:test'
import { parseDuration, parseSize } from '../../src/base/units.ts'
import type { ConfigIo } from '../../src/node/config/config-io.ts'
import type { Config } from '../../src/node/config/config.ts'
import { loadConfig } from '../node/load-config.ts'

const ROOT = join(import.meta.dirname, '../..')
const IO: ConfigIo = {
  cwd: '/',
  hostname: 'container',
  home: '/root',
  isRoot: true,
  isTty: false,
  readFile: () => undefined,
}
/** Time that a node needs to stop after its drain deadline (`src/node/program/commands/ending.ts`). */
const END_MS_MAX = 15_000

const read = (path: string): string => readFileSync(join(ROOT, 'contrib', path), 'utf8')

/** Parses the configuration of each node in a file, from the arguments under `key` and the variables after them. */
function nodesOf(text: string, key: string): Config[] {
  const lists = [...text.matchAll(new RegExp(`^ +${key}:\\s+\\[(--[^\\]]+)\\]`, 'gm'))]
  const nodes = lists.map(({ 1: list = '', index }, at) => {
    const part = text.slice(index, lists[at + 1]?.index)
    const variables = part.matchAll(/(?:name: )?(MESH_\w+)(?:, value)?: ([^ ,}]+)(?:,| \})/g)
    return loadConfig(
      list.split(/,(?! ?store)\s*/).map((word) => word.trim().replaceAll("'", '')),
      Object.fromEntries(
        variables.map(([, name = '', value = '']) => [name, value.replaceAll("'", '')]),
      ),
      IO,
    )
  })
  assert.deepEqual(
    nodes.map(({ joinTokenFile }) => joinTokenFile !== undefined),
    [false, true],
    'a root and a worker',
  )
  return nodes
}

test('containers: the Compose grace period covers the drain deadline', () => {
  const text = read('container/compose.yaml')
  const graces = [...text.matchAll(/^ +stop_grace_period: (\w+)$/gm)]
  for (const [at, { drainDeadlineMs }] of nodesOf(text, 'command').entries())
    assert((parseDuration(graces[at]?.[1] ?? '') ?? 0) >= drainDeadlineMs + END_MS_MAX)
})

test('containers: the Kubernetes grace period covers the drain deadline', () => {
  const text = read('kubernetes/mesh.yaml')
  const graces = [...text.matchAll(/^ +terminationGracePeriodSeconds: (\d+)$/gm)]
  for (const [at, { drainDeadlineMs }] of nodesOf(text, 'args').entries())
    assert(1000 * Number(graces[at]?.[1]) >= drainDeadlineMs + END_MS_MAX)
})

test('containers: each node listens for peers and for the health probes on all interfaces', () => {
  const nodes = [
    ...nodesOf(read('container/compose.yaml'), 'command'),
    ...nodesOf(read('kubernetes/mesh.yaml'), 'args'),
  ]
  assert.deepEqual(
    nodes.map(({ http }) => http),
    nodes.map(() => ({ host: '::', port: 7420 })),
  )
  for (const { listen } of nodes) assert(listen.includes('/ip4/0.0.0.0/tcp/7421'), listen.join())
  const paths = [...read('kubernetes/mesh.yaml').matchAll(/path: (\/\w+), port: (\d+)/g)]
  assert.deepEqual(
    paths.map(([, path, port]) => `${port}${path}`),
    ['7420/healthz', '7420/healthz', '7420/readyz', '7420/readyz'],
  )
})

test("containers: Kubernetes does not make the root's keys group-readable", () => {
  const text = read('kubernetes/mesh.yaml')
  const [root] = nodesOf(text, 'args')
  const [, mount] = /volumeMounts: \[\{ name: data, mountPath: ([^ ]+) \}\]/.exec(text) ?? []
  // By default, Kubernetes gives the volume's group access to all files in it.
  assert.equal(dirname(root?.data ?? ''), mount)
  assert.match(text, /^ +fsGroupChangePolicy: OnRootMismatch$/m)
})

test('containers: the three roots of Kubernetes share a key and an etcd', () => {
  const text = read('kubernetes/three-roots.yaml')
  const [, words = ''] = /args: \[(.*)\]/.exec(text) ?? []
  const [, url] = /MESH_ETCD, value: '(.*)'/.exec(text) ?? []
  const { ha, roles } = loadConfig(words.replaceAll("'", '').split(', '), { MESH_ETCD: url }, IO)
  assert.deepEqual([ha.urls, roles], [[url], ['root']])
  assert(text.includes(`name: root-key, mountPath: ${dirname(ha.keyFile ?? '')},`))
})

test('containers: the Kubernetes worker leaves memory for the daemon and sets no replica count', () => {
  const text = read('kubernetes/mesh.yaml')
  const worker = text.slice(text.indexOf('kind: Deployment'))
  const [requested = 0, limit = 0] = [...worker.matchAll(/memory: (\d+Gi)/g)].map(
    ([, size = '']) => parseSize(`${size}B`) ?? 0,
  )
  assert(limit - requested >= 1024 ** 3)
  assert.match(worker, /name: MESH_MEMORY\s+valueFrom: \{ resourceFieldRef: \{ resource: requests/)
  assert.doesNotMatch(worker, /^ +replicas:/m)
})

test("containers: workers get the privileges that the sandbox's error messages name", () => {
  const source = ['isolate.c', 'build-start.c']
    .map((name) => readFileSync(join(ROOT, 'src/worker/sandbox', name), 'utf8'))
    .join('')
  const needs = [...source.matchAll(/\(a container needs (?:the capability )?([\w=]+)\)/g)].map(
    ([, need = '']) => need,
  )
  assert(needs.includes('SYS_ADMIN') && needs.includes('seccomp=unconfined'))
  const compose = read('container/compose.yaml')
  for (const need of needs) assert(compose.includes(need), need)
  const kubernetes = read('kubernetes/mesh.yaml')
  for (const need of needs.filter((name) => !name.includes('='))) assert(kubernetes.includes(need))
})
