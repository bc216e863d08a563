/** Prints probe results. systems.test.ts runs this in restricted environments. */
import { probeIsolationSupport } from '../../../src/worker/probe/abilities.ts'
import { probeAllSystems } from '../../../src/worker/probe/systems.ts'

const { namespaces } = await probeIsolationSupport()
process.stdout.write(JSON.stringify({ systems: await probeAllSystems(), user: namespaces.user }))
