/** Prints the command that installs the missing ones among its arguments, or among the needs of CI's tests. */
import { commandToInstall } from '../support/needs.ts'
import { CI_NEEDS } from './ci-tests.ts'

const named = process.argv.slice(2)
console.log(commandToInstall(named.length > 0 ? named : CI_NEEDS) ?? 'true')
