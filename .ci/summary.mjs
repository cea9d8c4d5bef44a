// Repeats the failures of both tiers at the end of the CI log and prints the totals.
// Arguments: the Vitest JSON reports. Standard input: the steps that failed, one per line.
import { existsSync, readFileSync } from 'node:fs'

const failedSteps = readFileSync(0, 'utf8').split('\n').filter(Boolean)
const failures = failedSteps.map(step => `step "${step}"`)
let passed = 0
for (const path of process.argv.slice(2)) {
  if (!existsSync(path)) {
    failures.push(`${path} is missing`)
    continue
  }
  const report = JSON.parse(readFileSync(path, 'utf8'))
  passed += report.numPassedTests
  for (const { name, status, message, assertionResults } of report.testResults) {
    const failed = assertionResults.filter(test => test.status === 'failed')
    if (status === 'failed' && failed.length === 0) failures.push(`${name}: ${message}`)
    for (const test of failed) failures.push(`${name}: ${test.fullName}\n  ${test.failureMessages[0]?.slice(0, 1000)}`)
  }
}
for (const failure of failures) console.log(`failed: ${failure}`)
console.log(`${passed} passed, ${failures.length} failed`)
process.exitCode = failures.length === 0 && passed > 0 ? 0 : 1
