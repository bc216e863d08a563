/** A worker can neither get a private file by claiming that a test has lacked it, nor write where no test may. */
import assert from 'node:assert/strict'
import { chmodSync, realpathSync, symlinkSync } from 'node:fs'
import { test } from 'node:test'
import { systemClock } from '../../../src/base/clock.ts'
import { systemRandom } from '../../../src/base/random.ts'
import { LocalCache } from '../../../src/compile/job/local-cache.ts'
import { findItem } from '../../../src/compile/testing/inputs/layer.ts'
import { TestInputs } from '../../../src/compile/testing/inputs/test-inputs.ts'
import { parseObservation } from '../../../src/compile/testing/observation.ts'
import { findForbiddenWrite } from '../../../src/compile/testing/outputs.ts'
import { directoryWith } from '../../support/directory-with.ts'

function openProject() {
  const top = realpathSync(
    directoryWith({
      'home/.ssh/id': 'key',
      'home/notes': 'notes',
      'p/.git/config': 'url',
      'p/secrets.json': '{}',
      'p/mine': 'mine',
      'p/copy': 'the value of a token',
      'p/a.o': 'object',
    }),
  )
  const cwd = `${top}/p`
  chmodSync(cwd, 0o755)
  chmodSync(`${cwd}/mine`, 0o600)
  symlinkSync('../home', `${cwd}/link`)
  const clock = systemClock()
  const cache = new LocalCache({ clock, random: systemRandom() }, { directory: top, bytesMax: 0 })
  const list = { buildDirectory: cwd, sourceDirectory: cwd, isSerial: false, tests: [] }
  const inputs = new TestInputs(clock, list, cache, new Map([['the value of a token', 'TOKEN']]))
  return {
    top,
    cwd,
    inputs,
    viewOf: () => inputs.viewOf({ words: ['/bin/true'], cwd, env: {} }, []),
  }
}

test("tests: a claim gives only the project's and the system's public files", async () => {
  const { top, cwd, inputs, viewOf } = openProject()
  await viewOf()
  const inProject = ['.git/config', 'secrets.json', 'mine', 'copy', 'link/notes', '../home/.ssh/id']
  const claim = (path: string) =>
    inputs.learn({ lacked: [path], unlisted: [], programs: [path] }, {})
  for (const path of [
    ...inProject.map((one) => `${cwd}/${one}`),
    '/etc/hostname',
    '/proc/self/environ',
  ])
    assert.equal(await claim(path), path)
  const listing = { lacked: [], unlisted: [`${top}/home`], programs: [] }
  assert.equal(await inputs.learn(listing, {}), `${top}/home`)
  assert.equal(await claim(`${cwd}/a.o`), undefined)
  const view = await viewOf()
  const sent = view
    .flatMap(({ items }) => [...items.values()])
    .flatMap(({ entry }) => (entry.kind === 'file' && entry.size > 0 ? entry.path : []))
  assert.deepEqual(
    sent.filter((path) => path.startsWith(top)),
    [`${cwd}/a.o`],
  )
  assert.equal(findItem(view, `${cwd}/.git/config`), undefined)
})

test("tests: a result changes only the project's public files", async () => {
  const { top, cwd, inputs, viewOf } = openProject()
  const view = await viewOf()
  const isRefused = (...lines: string[]) =>
    findForbiddenWrite(parseObservation(Buffer.from(lines.join('\n'))), {
      view,
      isInProject: (path) => inputs.project.has(path),
      scratch: [],
    }) !== undefined
  const file = (path: string) => `f420 0 ${cwd}/${path}`
  for (const path of [
    '.git/hook',
    '.git/config',
    'secrets.json',
    'link/new',
    '../home/new',
    'no/new',
  ])
    assert(isRefused(file(path)), path)
  for (const path of ['.git/config', 'secrets.json', 'link/notes', '../home/notes'])
    assert(isRefused(`w${cwd}/${path}`, `o${cwd}/${path}`), path)
  assert(isRefused(`w${top}/home/notes`, `o${top}/home/notes`))
  assert(isRefused(`w${top}/home`, `D511 0 ${top}/home`, `f420 0 ${top}/home/new`))
  assert(isRefused(`l511 0 ${cwd}/new`, file('new/below')))
  assert(!isRefused(file('a.o'), `D493 0 ${cwd}/new`, file('new/below')))
})
