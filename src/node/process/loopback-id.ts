/**
 * Identifies the loopback interface: two processes have the same ID exactly if they can reach each other at 127.0.0.1.
 * On Linux that means the same kernel boot and network namespace.
 */
import { readFile, readlink } from 'node:fs/promises'
import { hostname } from 'node:os'
import { sha256 } from '../../wire/core/digest.ts'

const HEX_DIGITS = 32

/** Returns the loopback ID, hashed to hide its inputs. Falls back to the host name if there is no /proc. */
export async function loopbackId(): Promise<string> {
  const [boot, network] = await Promise.all([
    readFile('/proc/sys/kernel/random/boot_id', 'utf8').catch(() => hostname()),
    readlink('/proc/self/ns/net').catch(() => ''),
  ])
  return sha256(`${boot}\n${network}`).slice(0, HEX_DIGITS)
}
