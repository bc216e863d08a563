/** Prints probe results. systems.test.ts runs this in restricted environments. */
import { probeAbilities } from '../../../src/build/probe/abilities.ts'
import { probeAllSystems } from '../../../src/build/probe/systems.ts'

const { namespaces } = await probeAbilities()
process.stdout.write(JSON.stringify({ systems: await probeAllSystems(), user: namespaces.user }))
