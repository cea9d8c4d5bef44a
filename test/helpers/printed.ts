/** A call of `console.log` with a comment, which states what it prints. */
const COMMENTED_CALL = /console\.log\((.*\) \/\/ (.+))$/
const FIRST_RUN = / \(first run\)$/

/** Returns the comments whose output does not occur anywhere in a program's. See falseComments() for their form. */
export function missingLines(code: string, output: string): string[] {
  const lines = `, ${output.trimEnd().split('\n').join(', ')}, `
  const promised = code.split('\n').flatMap(line => COMMENTED_CALL.exec(line)?.[2]?.replace(FIRST_RUN, '') ?? [])
  return promised.filter(comment => !readings(comment).some(text => new RegExp(`, ${patternOf(text)}, `).test(lines)))
}

/** Makes each commented call print its line number too, for falseComments(). No line moves. */
export function tagCalls(code: string): string {
  const tag = (line: string, i: number) => line.replace(COMMENTED_CALL, (_, rest) => `console.log('@${i + 1}', ${rest}`)
  return code.split('\n').map(tag).join('\n')
}

/**
 * Returns the comments that differ from what their call printed, in a run of `tagCalls(code)`. A comment states all that
 * its call prints: commas separate the lines of a loop, `...` matches anything, and an explanation may follow a colon.
 * One that ends in `(first run)` is not checked in later runs.
 */
export function falseComments(code: string, output: string, { isFirstRun }: { isFirstRun: boolean }): string[] {
  return code.split('\n').flatMap((line, i) => {
    const comment = COMMENTED_CALL.exec(line)?.[2]
    const claim = comment?.replace(FIRST_RUN, '')
    if (claim === undefined || (claim !== comment && !isFirstRun)) return []
    const printed = output.match(new RegExp(`(?<=^@${i + 1} ).*`, 'gm'))?.join(', ') ?? ''
    const isTrue = readings(claim).some(text => new RegExp(`^${patternOf(text)}$`).test(printed))
    return isTrue ? [] : [`line ${i + 1} says "${claim}", but printed "${printed}"`]
  })
}

/** Returns the comment and each prefix that ends at a colon, since the output may contain colons too. */
function readings(comment: string): string[] {
  const colons = Array.from(comment.matchAll(/: /g), ({ index }) => comment.slice(0, index))
  return [comment, ...colons]
}

function patternOf(text: string): string {
  const literal = text.split('...').map(part => part.replace(/[\\^$.*+?()[\]{}|]/g, '\\$&'))
  return literal.join('.*')
}

/**
 * Removes the warnings that any program gets by chance, from a busy disk or from a kill in the middle of a write. Node.js
 * adds its hint to the first warning of a process.
 */
export function withoutChanceWarnings(output: string): string {
  return output.replace(/\(node:\d+\) WalrusWarning: (slow |discarded a torn write).*\n(\(Use .*\n)?/g, '')
}

/** The CLI has its own logger, which reports a busy disk in another form. */
export function withoutSlowSyncs(stderr: string): string {
  return stderr.replaceAll(/walrus-wal: slow .*\n/g, '')
}

/** The process warnings of this package in a program's output. */
export function warningsIn(output: string): string[] {
  return withoutChanceWarnings(output).match(/(?<=WalrusWarning: ).*/g) ?? []
}
