import type { Break } from '../../helpers/breaks.js'

/** A deliberate bug, and the test suites that must detect it. */
export interface Mutant extends Break {
  suites: readonly string[]
  /** Runs only the tests whose full name matches this regular expression, so that a large suite takes seconds. */
  tests?: string
}
