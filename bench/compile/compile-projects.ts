/** The projects that the benchmark of `mesh cc` builds with make. */
import { appendFile, cp, glob, mkdir, writeFile } from 'node:fs/promises'
import { join } from 'node:path'

export interface Project {
  /** Writes the sources and returns make's arguments. Different seeds give different object files. */
  prepare(directory: string, launcher: string, seed: number): Promise<string[]>
}

export const oneLiners = (count: number, compiler = 'cc'): Project => ({
  async prepare(directory, launcher, seed) {
    await mkdir(directory)
    const names = Array.from({ length: count }, (_, at) => `s${at}`)
    for (const name of names)
      await writeFile(join(directory, `${name}.c`), `int ${name} = ${seed};\n`)
    await writeFile(join(directory, 'Makefile'), `all: ${names.join('.o ')}.o\n`)
    return [`CC=${launcher}${compiler}`]
  },
})

/** The JSON module needs a header of redis. */
const isPlainLua = (path: string): boolean => !path.endsWith('lua_cjson.c')

/** The Lua interpreter in the sources of redis: 37 files of C. Another seed edits all of them. */
export const luaFrom = (redis: string): Project => ({
  async prepare(directory, launcher, seed) {
    await cp(join(redis, 'deps/lua/src'), directory, { recursive: true, filter: isPlainLua })
    for await (const path of glob(`${directory}/*.c`))
      await appendFile(path, `int seed = ${seed};\n`)
    await writeFile(join(directory, 'Makefile'), 'all: $(patsubst %.c,%.o,$(wildcard *.c))\n')
    return [`CC=${launcher}cc`, 'CFLAGS=-O2 -g -w']
  },
})
