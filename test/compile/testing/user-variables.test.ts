/** Only the usual variables of a login go to a worker without the user's choice. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { sortVariables } from '../../../src/compile/testing/inputs/user-variables.ts'

const ENV = {
  HOME: '/users/a',
  LC_TIME: 'C',
  MESH_BUILD: '7',
  MESH_CC_LOCAL_CPUS: '0',
  UNSET: undefined,
  CI_JOB: '1',
  CI_JOB_PASS: 'a',
  LC_TUNNEL: 'a',
  MESH_TOKEN: 'a',
  constructor: '',
  PAGER: 'show https://a:b@pager.example',
}
const UNUSUAL = ['CI_JOB', 'CI_JOB_PASS', 'LC_TUNNEL', 'MESH_TOKEN', 'PAGER', 'constructor']

test('tests: an unusual variable is neither sent nor dropped without a choice', () => {
  assert.deepEqual(sortVariables(ENV, {}), { dropped: [], undecided: UNUSUAL })
  assert.deepEqual(sortVariables(ENV, { 'CI_*': 'drop', PAGER: 'send' }), {
    dropped: ['CI_JOB', 'CI_JOB_PASS'],
    undecided: ['LC_TUNNEL', 'MESH_TOKEN', 'constructor'],
  })
})

test("tests: the closest choice wins, and mesh's token is sent only by its name", () => {
  for (const [choices, dropped] of [
    [{ all: 'drop' }, UNUSUAL],
    [{ all: 'send' }, ['MESH_TOKEN']],
    [{ all: 'send', MESH_TOKEN: 'send', HOME: 'drop' }, ['HOME']],
    [{ all: 'send', '*_PASS': 'drop', 'CI_*': 'send' }, ['CI_JOB_PASS', 'MESH_TOKEN']],
    [{ all: 'send', 'CI_JOB*': 'drop', CI_JOB: 'send' }, ['CI_JOB_PASS', 'MESH_TOKEN']],
  ] as const)
    assert.deepEqual(sortVariables(ENV, choices), { dropped, undecided: [] })
})
