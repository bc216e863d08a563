/** Tests which options leave a compile's result valid in another directory and locale. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { SELF_CONTAINED_OPTION } from '../../../../src/compile/cc/command/options.ts'

test("cc options: those of a kernel's build touch no extra files, unlike those for profiles and plug-ins", () => {
  const ofKernel = '-m32 -mregparm=3 -freg-struct-return -fno-strict-aliasing -fshort-wchar -Os'
  for (const option of ofKernel.split(' ')) assert.match(option, SELF_CONTAINED_OPTION)
  for (const option of ['-fprofile-arcs', '-fplugin=a.so', '-gsplit-dwarf', '-fstack-usage'])
    assert.doesNotMatch(option, SELF_CONTAINED_OPTION)
})
