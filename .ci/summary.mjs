// Ends the CI log with the slowest files of each run, the failures and the totals.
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
  printSlowest(path, report.testResults)
  for (const { name, status, message, assertionResults } of report.testResults) {
    const failed = assertionResults.filter(test => test.status === 'failed')
    if (status === 'failed' && failed.length === 0) failures.push(`${name}: ${message}`)
    for (const test of failed) failures.push(`${name}: ${test.fullName}\n  ${test.failureMessages[0]?.slice(0, 1000)}`)
  }
}
for (const failure of failures) console.log(`failed: ${failure}`)
console.log(`${passed} passed, ${failures.length} failed`)
process.exitCode = failures.length === 0 && passed > 0 ? 0 : 1

function printSlowest(path, results) {
  const files = results.map(({ name, startTime, endTime }) => ({ name, seconds: (endTime - startTime) / 1000 }))
  const total = files.reduce((sum, { seconds }) => sum + seconds, 0)
  console.log(`The slowest of ${files.length} files in ${path}, which took ${Math.round(total)} s in all workers:`)
  for (const { name, seconds } of files.sort((a, b) => b.seconds - a.seconds).slice(0, 12))
    console.log(`${seconds.toFixed(0).padStart(6)} s  ${name.slice(name.lastIndexOf('/test/') + 1)}`)
}
