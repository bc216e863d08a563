/** One blob from one node to another, beside nginx. transfer-farm.ts has the method. */
import { sized, type Subject } from '../subject.ts'
import { measureAll, type Case } from './transfer-farm.ts'

const LAN = { mbitPerS: 1000, mib: sized(96, 4), rounds: sized(3, 1), readers: 1 }
const PROGRAM = { mib: 24, rounds: 1, readers: 1, isProgram: true } as const

const CASES: readonly Case[] = [
  { name: '96 MiB at 1 Gbit/s', ...LAN },
  { name: 'mesh get into a file', ...LAN, isToFile: true },
  { name: '1 GiB at 1 Gbit/s', ...LAN, mib: 1024, rounds: 1 },
  { name: 'to NAT', ...LAN, behindNat: ['readers'] },
  { name: 'from NAT', ...LAN, behindNat: ['origin'] },
  { name: 'between two NATs', ...LAN, behindNat: ['origin', 'readers'] },
  { name: 'a program at 1 Gbit/s', ...PROGRAM, mbitPerS: 1000, rounds: 3 },
  { name: 'a program at 100 Mbit/s', ...PROGRAM, mbitPerS: 100 },
  { name: 'a program at 20 Mbit/s', ...PROGRAM, mbitPerS: 20 },
]

export const subject: Subject = {
  name: 'transfer',
  run: (context) => measureAll(sized(CASES, CASES.slice(1, 2)), context),
}
