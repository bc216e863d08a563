/** The newest clang-tidy runs on a worker that has no clang. */
import { test } from 'node:test'
import { lacks, NEWER_TIDY } from '../support/needs.ts'
import { testTidy } from './tidy-checks.ts'

test(
  "clang-tidy: conda-forge's gives the same results on the mesh",
  {
    skip: lacks('a newer clang-tidy', 'bash', 'g++', 'cmake', 'ninja', 'make', 'script', 'python3'),
  },
  (t) => testTidy(t, `${NEWER_TIDY}/bin`),
)
