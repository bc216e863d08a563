/**
 * Simulated: recorded builds, placed by the client's scheduler on a laptop with two CPUs and a mesh of 1 to 256. The peer
 * is the bound from total work and the longest compile. `BENCH_RECORD=1 npm run bench -- farm` records the builds.
 */
import { boundOf, readRecordings, replay } from '../../test/sim/build-replay.ts'
import { compared, sized, type Figure, type Subject } from '../subject.ts'

const MESH_CPUS = sized([1, 2, 4, 8, 16, 32, 64, 128, 256], [4])

export const subject: Subject = {
  name: 'replay',
  async run() {
    const figures: Record<string, Figure> = {}
    for (const [build, isKnown] of [
      ['first build', false],
      ['later build', true],
    ] as const) {
      const all = Object.entries(readRecordings()).flatMap(([name, stages]) =>
        MESH_CPUS.map((meshCpus) => {
          const farm = { meshCpus, localCpus: 2, isKnown }
          const figure = compared(replay(stages, farm).ms / 1000, 's', boundOf(stages, farm) / 1000)
          return (figures[`${name}, ${build}, ${meshCpus} CPUs`] = figure)
        }),
      )
      const sorted = all.toSorted((a, b) => (a.ratio ?? 0) - (b.ratio ?? 0))
      for (const [which, at] of [
        ['median', Math.floor(all.length / 2)],
        ['worst', -1],
      ] as const)
        Object.assign(figures, { [`${build}: the ${which} case`]: sorted.at(at) })
    }
    return figures
  },
}
