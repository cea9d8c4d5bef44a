import picocolors from 'picocolors'

/** Honors NO_COLOR and FORCE_COLOR. Unlike the picocolors default, it does not color piped output when CI is set. */
export function colors(): Pick<typeof picocolors, 'dim' | 'green' | 'yellow' | 'red'> {
  return picocolors.createColors(isColorEnabled(process.env, process.stdout.isTTY === true))
}

function isColorEnabled({ NO_COLOR, FORCE_COLOR, TERM }: NodeJS.ProcessEnv, isTerminal: boolean): boolean {
  if (NO_COLOR) return false
  if (FORCE_COLOR) return FORCE_COLOR !== '0'
  return isTerminal && TERM !== 'dumb'
}
