/** References to images, and the names under which they are stored. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { imageNameOf, ImageReference } from '../../../src/wire/images/image-reference.ts'
import { ImageName } from '../../../src/wire/core/names.ts'

const DIGEST = `sha256:${'ab'.repeat(32)}`

test('image-reference: equivalent references map to one name that older nodes accept', () => {
  const groups = [
    ['debian', 'debian:latest', 'docker://debian', 'docker.io/library/debian'],
    ['debian:12', 'docker://debian:12', 'docker.io/debian:12', 'library/debian:12', 'debian+12'],
    ['debian-12'],
    ['debian/12'],
    ['g++'],
    ['localhost:5000/debian:12'],
    ['ghcr.io/library/debian:12'],
    ['tool:RC1'],
    ['tool:rc1'],
    [`debian@${DIGEST}`, `debian:12@${DIGEST}`],
    [`gcr.io/${'long/'.repeat(20)}a:1`],
    [`gcr.io/${'long/'.repeat(20)}a:2`],
  ]
  const names = groups.map((spellings) => {
    const [name, ...others] = new Set(
      spellings.map((text) => imageNameOf(ImageReference.parse(text))),
    )
    assert.deepEqual(others, [], spellings.join())
    return ImageName.parse(name)
  })
  assert.equal(new Set(names).size, groups.length)
  // These names are stored in journals and must not change.
  assert.deepEqual(names.slice(0, 6), [
    'debian',
    'debian+12',
    'debian-12',
    'debian++12',
    'g++',
    'localhost+5000++debian+12',
  ])
})

test('image-reference: paths and malformed references are rejected', () => {
  for (const text of [
    '',
    'Debian:12',
    './rootfs',
    '/srv/root',
    'a/../b',
    'a:',
    'a b:1',
    'a@sha256:1',
    'a'.repeat(65),
  ])
    assert.equal(ImageReference.safeParse(text).success, false, text)
})
