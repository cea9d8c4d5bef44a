// Refuses to publish the package in the current directory while a step of "Releasing" in CONTRIBUTING.md is missing.
// A published version cannot be changed.
import { readFileSync } from 'node:fs'

function refuse(problem) {
  console.error(`Cannot publish: ${problem}`)
  process.exitCode = 1
}

if (!JSON.parse(readFileSync('package.json', 'utf8')).repository)
  refuse('package.json has no "repository" field, which npm needs for the links of the README. Add it.')
if (/not\s+on\s+npm\s+yet/i.test(readFileSync('README.md', 'utf8')))
  refuse('README.md says "not on npm yet". Update its Install section.')
