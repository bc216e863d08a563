/** Rejects derivations whose `system` no machine can have. A job with a mistyped system would wait for a day. */
import { hostSystemsOf } from '../../wire/jobs/derivation.ts'
import { isHostSystem, isKnownSystem, KNOWN_SYSTEMS } from '../../wire/core/systems.ts'
import { errorAt, type ParsedFile, type KeyPath } from './parsed-file.ts'
import type { GraphPlan } from './plan.ts'

/** Throws MESH0203 if a derivation names an unknown system. The plan must be otherwise valid. */
export function rejectUnknownSystems(parsedFile: ParsedFile, { derivations }: GraphPlan): void {
  for (const derivation of derivations) {
    const { name, system, hosts, variants } = derivation
    const refuse = (wrong: string, path: KeyPath): never => {
      const position = parsedFile.positions.find('value', ['derivation', name, ...path])
      const message = `[derivation.${name}]: no machine is of "${wrong}"; known are ${KNOWN_SYSTEMS.join(', ')}`
      throw errorAt(parsedFile, position, 'MESH0203', message, [
        'a cross build names the systems that it is built on: needs.host = ["x86_64-linux"]',
      ])
    }
    const host = hosts.find((one) => !isHostSystem(one))
    if (host !== undefined) refuse(host, ['needs', 'host'])
    const ofWhen = variants.flatMap((one) => [one.host, one.machine ?? one.host])
    const other = ofWhen.find((one) => !isHostSystem(one))
    if (other !== undefined) refuse(other, ['when'])
    if (!hostSystemsOf(derivation).some(isKnownSystem)) refuse(hosts[0] ?? system, ['system'])
  }
}
