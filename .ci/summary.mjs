// Ends the CI log with the CPU time of each test file, the failures and the totals.
// Arguments: the table of CPU times, and the Vitest JSON reports. Standard input: the steps that failed, one per line.
import { existsSync, readFileSync } from 'node:fs'

const [cpuTimes, ...reports] = process.argv.slice(2)
printCpuTimes(readFileSync(cpuTimes, 'utf8'))

const failedSteps = readFileSync(0, 'utf8').split('\n').filter(Boolean)
const failures = failedSteps.map(step => `step "${step}"`)
let passed = 0
for (const path of reports) {
  if (!existsSync(path)) {
    failures.push(`${path} is missing`)
    continue
  }
  const report = JSON.parse(readFileSync(path, 'utf8'))
  passed += report.numPassedTests
  if (report.numPassedTests === 0) failures.push(`no test of ${path} has passed`)
  for (const { name, status, message, assertionResults } of report.testResults) {
    const failed = assertionResults.filter(test => test.status === 'failed')
    if (status === 'failed' && failed.length === 0) failures.push(`${name}: ${message}`)
    for (const test of failed) failures.push(`${name}: ${test.fullName}\n  ${test.failureMessages[0]?.slice(0, 1000)}`)
  }
}
for (const failure of failures) console.log(`failed: ${failure}`)
console.log(`${passed} passed, ${failures.length} failed`)
process.exitCode = failures.length === 0 && passed > 0 ? 0 : 1

function printCpuTimes(table) {
  const rows = table.split('\n').filter(Boolean)
  const seconds = rows.reduce((sum, row) => sum + Number.parseFloat(row), 0)
  console.log(`Seconds of CPU for each test file, with its child processes:\n${table}`)
  console.log(`${rows.length} files took ${(seconds / 60).toFixed(1)} minutes of CPU.`)
}
