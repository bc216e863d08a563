/** Runs every option case with Debian's and conda-forge's gcc and clang. Needs llvm-profdata, from Debian's llvm. */
import { test } from 'node:test'
import { isChosen } from '../../bench/subject.ts'
import { openMesh } from '../e2e/meshes.ts'
import { checkCase, COMPILERS, OPTION_CASES } from '../e2e/option-cases.ts'
import { lacks } from '../support/needs.ts'
import { withWarmProcess } from '../support/warm-process.ts'

test(
  'all option cases give the files of the compiler alone, and are cached',
  { skip: lacks('bash', 'gcc', 'g++', 'clang', 'newer compilers') },
  async (t) => {
    await using mesh = await openMesh(t)
    const desk = mesh.desk(await mesh.start({ name: 'one', role: 'root,worker,store' }))
    await desk.untilReady('one')
    using _ = withWarmProcess(desk)
    for (const [name, compiler] of Object.entries(COMPILERS))
      for (const one of OPTION_CASES)
        if (one.only?.test(name) !== false && isChosen(`${name}: ${one.name}`))
          await t.test(`${name}: ${one.name}`, () => checkCase(desk, one, compiler))
  },
)
