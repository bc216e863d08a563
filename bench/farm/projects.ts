/** The builds of the farm, from the sources of large-projects.sh. */
import { isAbsolute, resolve } from 'node:path'

export interface Project {
  readonly sources: string
  /** Shell commands, run in a copy of the sources. */
  readonly configure: string
  readonly build: string
  /** The directories of the objects. */
  readonly outputs: string
  /** A header that most sources include. */
  readonly header: string
}

export const CMAKE = {
  configure:
    'cmake -G Ninja -B out -DCMAKE_BUILD_TYPE=RelWithDebInfo -DBUILD_TESTING=OFF -DBUILD_SHARED_LIBS=ON',
  build: 'ninja -C out',
  outputs: 'out',
}

export const PROJECTS = {
  Linux: {
    sources: 'linux',
    configure: 'make -s prepare',
    build: 'make -s fs/ mm/',
    outputs: 'fs mm',
    header: 'include/linux/fs.h',
  },
  'long C++': { ...CMAKE, sources: 'ninja-build', header: 'src/util.h' },
  'short C++': { ...CMAKE, sources: 'taglib', header: 'taglib/toolkit/taglib.h' },
} as const satisfies Record<string, Project>

/** Stands in for the others under `--smallest`. */
export const TINY: Project = {
  sources: resolve(import.meta.dirname, '../support/tiny-project'),
  configure: 'true',
  build: 'make -s',
  outputs: '.',
  header: 'twice.h',
}

export function sourcesOf({ sources }: Project): string {
  if (isAbsolute(sources)) return sources
  const directory = process.env['MESH_LARGE_PROJECTS']
  if (directory === undefined)
    throw new Error('run bench/compile/large-projects.sh DIR, and set MESH_LARGE_PROJECTS=DIR')
  return resolve(directory, sources)
}

/** A command other than the project's build. It takes `-j`. */
export interface Task {
  readonly command: string
  /** Prints what mesh must leave as it would be without it. */
  readonly result: string
  readonly isHarness?: true
}

/** A build or a task, and what a developer does before it. */
export interface Step {
  readonly name: string
  readonly task?: Task
  readonly prepare?: string
  /** Whether mesh's resident process has ended, as it does after five minutes. */
  readonly isAfterPause?: true
}

/** A comment at the end changes no object. */
export const edit = (path: string): string =>
  `cp -n ${path} ${path}.old; echo '/* edited */' >>${path}`

const EDITED = [
  'taglib/ogg/opus/opusfile.cpp',
  'taglib/mp4/mp4tag.cpp',
  'taglib/ape/apetag.h',
] as const
const DELETE = "find out -name '*.o' ! -path '*/_CMakeLTOTest-*' -delete"

/** The builds that follow a clean one of TagLib. */
export const DAY: readonly Step[] = [
  { name: 'clean' },
  { name: 'nothing to do' },
  { name: 'a short source edited', prepare: edit(EDITED[0]) },
  { name: 'a long source edited', prepare: edit(EDITED[1]) },
  { name: 'a header of nine sources edited', prepare: edit(EDITED[2]) },
  {
    name: 'back to the old branch',
    prepare: EDITED.map((path) => `cat ${path}.old >${path}`).join('; '),
  },
  { name: 'objects deleted', prepare: DELETE },
  { name: 'objects deleted after a pause', prepare: DELETE, isAfterPause: true },
]
