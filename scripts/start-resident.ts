/** Starts the resident client of a bundle: the script `cli/resident.cjs`. The first compiles of a build wait for this. */
import { loadScript } from './kept-code.ts'

/** The first commands have run by then. */
const KEEP_AFTER_MS = 5_000

const name = `mesh-resident.${process.argv[3] ?? 'any'}`
const { run, keep } = loadScript(new URL('../resident.cjs', import.meta.url), name)
run()
if (keep !== undefined) setTimeout(keep, KEEP_AFTER_MS).unref()
