/**
 * Starts the bundled `mesh` from `main.cjs`. Each command has its own code cache, written only after a successful run
 * so that typos create no files.
 */
import { loadScript } from './kept-code.ts'

const words = process.argv.slice(2)
const isHelp = words.includes('--help') || words.includes('-h')
const command = isHelp ? 'help' : (/^[a-z-]+$/.exec(words[0] ?? '')?.[0] ?? 'other')
const { run, keep } = loadScript(new URL('main.cjs', import.meta.url), `mesh.${command}`)
run()
process.once('exit', (code) => {
  if (code === 0) keep?.()
})
