/** Starts the resident client of a bundle: the script `cli/resident.cjs`. The first compiles of a build wait for this. */
import { loadScript } from './kept-code.ts'

/** Delay before writing the code cache, long enough for the first commands to run. */
const KEEP_AFTER_MS = 5_000

const name = `mesh-resident.${process.argv[3] ?? 'any'}`
const { run, keep } = loadScript(new URL('../resident.cjs', import.meta.url), name)
run()
if (keep !== undefined) setTimeout(keep, KEEP_AFTER_MS).unref()
