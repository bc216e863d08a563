/** Several nodes that want one blob at once, beside nginx. transfer-farm.ts has the method. */
import { sized, type Subject } from '../subject.ts'
import { measureAll, type Case } from './transfer-farm.ts'

const LAN = { mbitPerS: 1000, mib: sized(96, 4), rounds: sized(3, 1) }
const SLOW = { mbitPerS: 20, mib: 16, rounds: 1, readers: 16 }

const CASES: readonly Case[] = [
  { name: '2 at 1 Gbit/s', ...LAN, readers: 2 },
  { name: '4 at 1 Gbit/s', ...LAN, readers: 4 },
  { name: '4 behind NAT at 1 Gbit/s', ...LAN, readers: 4, behindNat: ['readers'] },
  { name: '8 at 100 Mbit/s', mbitPerS: 100, mib: 48, rounds: 1, readers: 8 },
  { name: '16 at 20 Mbit/s', ...SLOW },
  { name: '4 of 16 killed', ...SLOW, killed: 4 },
]

export const subject: Subject = {
  name: 'swarm',
  run: (context) => measureAll(sized(CASES, CASES.slice(0, 1)), context),
}
