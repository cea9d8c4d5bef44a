/**
 * Returns the expected lines that a sample did not print. A comment after `console.log` states the expected output:
 * commas separate the lines of a loop, `...` matches anything, and an explanation may follow a colon.
 */
export function missingLines(code: string, output: string): string[] {
  const lines = `, ${output.trimEnd().split('\n').join(', ')}, `
  const promised = Array.from(code.matchAll(/console\.log\(.*\) \/\/ (.+)$/gm), ([, comment]) => comment!)
  return promised.filter(comment => !readings(comment).some(text => patternOf(text).test(lines)))
}

/** Returns the comment and each prefix that ends at a colon, since the output may contain colons too. */
function readings(comment: string): string[] {
  const colons = Array.from(comment.matchAll(/: /g), ({ index }) => comment.slice(0, index))
  return [comment, ...colons]
}

function patternOf(text: string): RegExp {
  const literal = text.split('...').map(part => part.replace(/[\\^$.*+?()[\]{}|]/g, '\\$&'))
  return new RegExp(`, ${literal.join('.*')}, `)
}

/**
 * Removes the warnings that any program gets by chance, from a busy disk or from a kill in the middle of a write. Node.js
 * adds its hint to the first warning of a process.
 */
export function withoutChanceWarnings(output: string): string {
  return output.replace(/\(node:\d+\) WalrusWarning: (slow fsync|discarded a torn write).*\n(\(Use .*\n)?/g, '')
}

/** The CLI has its own logger, which reports a busy disk in another form. */
export function withoutSlowSyncs(stderr: string): string {
  return stderr.replaceAll('walrus-wal: slow fsync\n', '')
}

/** The process warnings of this package in a program's output. */
export function warningsIn(output: string): string[] {
  return withoutChanceWarnings(output).match(/(?<=WalrusWarning: ).*/g) ?? []
}
