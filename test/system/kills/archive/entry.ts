/** Derived from the run and index, so that the drill can validate any restored entry. */
export function entryData(run: number, index: number): string {
  return `${run}:${index}:${'abcdefghij'.repeat(1 + ((index * 7919) % 40))}`
}

export function writingRun(data: string, index: number): number | undefined {
  const run = Number(data.slice(0, data.indexOf(':')))
  return data === entryData(run, index) ? run : undefined
}

export interface Report {
  run: number
  firstIndex: number
  lastIndex: number
  consumer: number
}
