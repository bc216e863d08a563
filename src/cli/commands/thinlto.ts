/** `mesh thinlto`: the distributor that lld runs for the ThinLTO back ends of a link. */
import { statSync } from 'node:fs'
import { MeshError } from '../../base/errors.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import { printJson, type Context } from '../../client/invocation/context.ts'
import { compileAll } from '../../compile/driver/compile.ts'
import type { CompilerCall } from '../../compile/driver/language.ts'
import { BackEndCompile } from '../../compile/lto/compile.ts'
import { moduleNameOf, pathFrom, readJobFile } from '../../compile/lto/job-file.ts'
import { BackEndPlanner, type BackEndPlan } from '../../compile/lto/plan.ts'

export async function thinlto(context: Context, args: Arguments): Promise<number> {
  const [file = ''] = args.operands
  const planner = new BackEndPlanner(context.clock)
  const backEnds = readJobFile(pathFrom(context.cwd, file))
  const calls = backEnds.map((backEnd): CompilerCall<BackEndPlan> => ({
    words: backEnd.words,
    source: moduleNameOf(backEnd.module),
    open: (deps) => new BackEndCompile(deps, planner, backEnd),
  }))
  const exit = await compileAll(context, args, calls)
  // clang exits with 0 if it cannot load an imported module, and lld would link without the empty object.
  for (const { module, object } of exit === 0 ? backEnds : [])
    if (statSync(pathFrom(context.cwd, object), { throwIfNoEntry: false })?.size === 0)
      throw new MeshError('MESH0403', `clang wrote an empty object for ${moduleNameOf(module)}`, {
        hints: [
          'lld 22 cannot distribute a module whose path is not ASCII: rename it, or link without a distributor',
        ],
      })
  if (args.flag('json')) await printJson(context.stdout, { v: 1, exit, backEnds: calls.length })
  return exit
}
