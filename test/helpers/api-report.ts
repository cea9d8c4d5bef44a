/* Reads api-report.txt, which `npm run check` holds against the built declarations. */
import { readProjectFile } from './project-files.js'

const report = readProjectFile('api-report.txt')
const declarations = [...report.matchAll(/^(?:declare class|interface) (\w+)(.*)\{(?:\n|(?=\}$))((?: .*\n)*)\}/gm)]

/** Returns the first group of each match. */
export const all = (text: string, pattern: RegExp) => Array.from(text.matchAll(pattern), match => match[1]!)

/** Returns the members of a type, including those that it inherits from our own types. */
export function membersOf(type: string): string[] {
  return declarations
    .filter(([, name]) => name === type)
    .flatMap(([, , heritage, body]) => [
      ...all(body!, /^ {2}(?:readonly )?(\w+)/gm),
      ...all(heritage!, /(?:extends|,) (\w+)</g).flatMap(membersOf),
    ])
}

/** Returns the methods that a type declares itself. */
export function methodsOf(type: string): string[] {
  return declarations.filter(([, name]) => name === type).flatMap(([, , , body]) => all(body!, /^ {2}(\w+)[(<]/gm))
}

/** The functions and classes of all entry points. */
export const publicValues = all(report, /^declare (?:function|class) (\w+)/gm)

/** Returns the values and types that an entry point exports. The main one is 'index'. */
export function exportsOf(entryPoint: string): string[] {
  const section = report.split(/^\/\/ /m).find(text => text.startsWith(`${entryPoint}.d.ts`))!
  return all(section, /^export (\w+)$/gm)
}

/** Every public function, and every member of a public type. */
export const publicNames = new Set([
  ...all(report, /^declare function (\w+)/gm),
  ...declarations.flatMap(([, type]) => membersOf(type!)),
])
