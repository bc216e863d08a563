/** Debian's clang-tidy runs on a worker that has no clang. */
import { test } from 'node:test'
import { lacks } from '../support/needs.ts'
import { testTidy } from './tidy-checks.ts'

test(
  "clang-tidy: Debian's gives the same results on the mesh",
  { skip: lacks('clang-tidy', 'bash', 'g++', 'cmake', 'ninja', 'make', 'script') },
  (t) => testTidy(t, '/usr/bin'),
)
