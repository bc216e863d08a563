/** Finding /build paths inside command arguments. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { splitAtBuildRoot } from '../../../src/worker/attempt/split-at-build-root.ts'

test('split-at-build-root: /build paths are found in lists, scripts and options, but not inside other paths', () => {
  for (const [word, moved] of [
    ['/build', '@'],
    ['/build/other', '@/other'],
    ['/usr/bin:/build/in/tool/bin', '/usr/bin:@/in/tool/bin'],
    ['cat "/build/in/a" >/build/out/out', 'cat "@/in/a" >@/out/out'],
    ['-I/build/in/headers', '-I@/in/headers'],
    [
      '/builder src/build/out ./build/in $top/build/tmp',
      '/builder src/build/out ./build/in $top/build/tmp',
    ],
    [
      '${top}/build/tmp "$top"/build/in $(pwd)/build/out ~/build/in',
      '${top}/build/tmp "$top"/build/in $(pwd)/build/out ~/build/in',
    ],
  ] as const)
    assert.equal(splitAtBuildRoot(word).join('@'), moved)
})
