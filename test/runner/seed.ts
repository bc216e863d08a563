/** Gives fast-check the seed of this run. Without one, it would draw a new seed for each property. */
import * as fc from 'fast-check'
import { FIRST_SEED } from '../support/sample.ts'

fc.configureGlobal({ seed: FIRST_SEED })
