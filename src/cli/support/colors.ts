import { styleText } from 'node:util'

type Color = 'dim' | 'green' | 'yellow' | 'red'

/** Colors text for standard output. Honors NO_COLOR and FORCE_COLOR, and leaves piped output plain. */
export function paint(color: Color, text: string): string {
  // The check in styleText() lets FORCE_COLOR override NO_COLOR, and then prints a warning.
  const isEnabled = isColorEnabled(process.env, process.stdout.isTTY === true)
  return isEnabled ? styleText(color, text, { validateStream: false }) : text
}

function isColorEnabled({ NO_COLOR, FORCE_COLOR, TERM }: NodeJS.ProcessEnv, isTerminal: boolean): boolean {
  if (NO_COLOR) return false
  if (FORCE_COLOR) return FORCE_COLOR !== '0'
  return isTerminal && TERM !== 'dumb'
}
