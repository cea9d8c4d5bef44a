import { boundaryLine, importTableLines } from './imports.js'
import type { SourceText } from './source.js'

const mapHeading = 'The map: every source file, once'
const tableHeading = 'Who may import whom'

/** Where the map of docs/internals/architecture.md and the source files differ, as sentences. `files`: their paths from the root. */
export function mapViolations(document: string, files: readonly string[]): string[] {
  const named = filesNamed(chapter(document, mapHeading))
  const lines = (file: string) => named.filter(name => name === file).length
  const unnamed = files.filter(file => lines(file) === 0)
  const repeated = files.filter(file => lines(file) > 1)
  const gone = named.filter(name => !files.includes(name))
  return [
    ...unnamed.map(file => `${file} is not in the map: give it a line of its own in docs/internals/architecture.md`),
    ...repeated.map(file => `${file} is more than once in the map of docs/internals/architecture.md`),
    ...gone.map(file => `${file} is in the map of docs/internals/architecture.md, but there is no such file`),
  ]
}

/** The lines of the import table as the rule has it that docs/internals/architecture.md lacks, and those it has of its own. */
export function tableViolations(document: string): string[] {
  const lines = chapter(document, tableHeading).split('\n')
  const printed = lines.filter(line => line.startsWith('| ')).slice(1)
  const expected = importTableLines()
  const hint = 'in the import table of docs/internals/architecture.md'
  return [
    ...expected.filter(line => !printed.includes(line)).map(line => `Missing ${hint}: ${line}`),
    ...printed.filter(line => !expected.includes(line)).map(line => `Not by the rule ${hint}: ${line}`),
    ...(lines.includes(boundaryLine()) ? [] : [`Missing below ${hint.slice(3)}: ${boundaryLine()}`]),
  ]
}

/** Files that a document speaks of, by path from the root, path below src/ or bare name, and that are not there. `files`: all. */
export function pathViolations({ path, text }: SourceText, files: readonly string[]): string[] {
  const named = [...text.matchAll(/`([\w./-]+\.(?:ts|mjs|py|json))`/g)].map(([, file]) => file!)
  const exists = (name: string) =>
    files.includes(name) || files.includes(`src/${name}`) || (!name.includes('/') && files.some(isCalled(name)))
  return named.filter(name => !exists(name)).map(name => `${path} speaks of ${name}, but there is no such file`)
}

function isCalled(name: string): (file: string) => boolean {
  return file => file.endsWith(`/${name}`)
}

/** The text from this heading up to the next. */
function chapter(document: string, heading: string): string {
  const [, body] = document.split(`\n## ${heading}\n`)
  return body?.split('\n## ', 1)[0] ?? ''
}

/** Files that lines begin with which say something of them. */
function filesNamed(list: string): string[] {
  return [...list.matchAll(/^([\w/-]+\.ts) +\S/gm)].map(([, file]) => `src/${file}`)
}
