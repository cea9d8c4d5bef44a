/** A deliberate defect, and the test suites that must detect it. */
export interface Mutant {
  name: string
  file: string
  /** Source text to replace. Must occur exactly once in the file. */
  from: string
  to: string
  suites: readonly string[]
  /** Runs only the tests whose full name matches this regular expression, so that a large suite takes seconds. */
  tests?: string
}
