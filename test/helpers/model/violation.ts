/** The log broke a guarantee. Any other error indicates a bug in the test harness. */
export class Violation extends Error {}
