import { styleText } from 'node:util'

type Color = 'dim' | 'green' | 'yellow' | 'red'

/** Colors text for standard output. Honors NO_COLOR and FORCE_COLOR, and leaves piped output plain. */
export function paint(color: Color, text: string): string {
  // The check in styleText() lets FORCE_COLOR override NO_COLOR, and then prints a warning.
  const { NO_COLOR, FORCE_COLOR, TERM } = process.env
  const isEnabled = FORCE_COLOR ? FORCE_COLOR !== '0' : process.stdout.isTTY && TERM !== 'dumb'
  return isEnabled && !NO_COLOR ? styleText(color, text, { validateStream: false }) : text
}
