import { once } from 'node:events'
import { maximum } from '../../util/arrays.js'
import { escapeControls, escapeJson } from '../../util/printable.js'
import type { Context } from './run.js'

/** Writes to standard output with backpressure. */
export async function print(text: string | Uint8Array, { signal }: Pick<Context, 'signal'>): Promise<void> {
  signal.throwIfAborted()
  if (!process.stdout.write(text)) await once(process.stdout, 'drain', { signal })
}

export function printJson(value: unknown, context: Pick<Context, 'signal'>): Promise<void> {
  return print(`${escapeJson(JSON.stringify(value, undefined, 2))}\n`, context)
}

/** Writes one status line to standard error. */
export function note(text: string): void {
  process.stderr.write(`${escapeControls(text)}\n`)
}

/** Formats a borderless table. `right` lists the right-aligned columns. */
export function tableText(head: string[], rows: string[][], right: readonly number[] = []): string {
  const lines = [head, ...rows].map(cells => cells.map(escapeControls))
  const widths = head.map((_, column) => maximum(lines.map(cells => cells[column]!.length)))
  const padded = (cell: string, column: number) =>
    right.includes(column) ? cell.padStart(widths[column]!) : cell.padEnd(widths[column]!)
  return lines.map(cells => `${cells.map(padded).join('  ').trimEnd()}\n`).join('')
}
