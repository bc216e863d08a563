/** The syntax of `.netrc`. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { parseNetrc } from '../../src/formats/netrc.ts'

test('netrc: each host has its first login, and the default belongs to none', () => {
  const text = `# machine commented.example login no password no
machine One.example login ann password #not-a-comment account machine\r
macdef init
machine macro.example login no password no

machine two.example
  password "with \\"quotes\\" and\\tspace" # a comment
  login default
machine one.example login second password second
default login any password everywhere
machine cut.example login`
  assert.deepEqual(Object.fromEntries(parseNetrc(text)), {
    'one.example': { user: 'ann', password: '#not-a-comment' },
    'two.example': { user: 'default', password: 'with "quotes" and\tspace' },
    'cut.example': { user: '', password: '' },
  })
})
