/**
 * Starts `mesh` of a bundle: the script `main.cjs` beside this module. Each command has compiled code of its own, from its
 * first run that succeeded, so there are no more such files than commands.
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
