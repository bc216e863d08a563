/** Prints probe results. systems.test.ts runs this in restricted environments. */
import { probeIsolationSupport } from '../../../src/build/probe/abilities.ts'
import { probeAllSystems } from '../../../src/build/probe/systems.ts'

const { namespaces } = await probeIsolationSupport()
process.stdout.write(JSON.stringify({ systems: await probeAllSystems(), user: namespaces.user }))
