// Compares the public API, as the built declarations without their comments, with the committed report.
// `npm run api -- --update` accepts a change. Describe it in CHANGELOG.md; see docs/reference/compatibility.md.
import { spawnSync } from 'node:child_process'
import { readdirSync, readFileSync, writeFileSync } from 'node:fs'

const [COMMITTED, CURRENT] = ['api-report.txt', 'build/api-report.txt']

function describe(file) {
  const text = readFileSync(`dist/types/${file}`, 'utf8')
    .replace(/\/\*\*[\s\S]*?\*\//g, '')
    .replace(/^(\/\/|import ).*/gm, '')
    // One name per line keeps the diffs short. Those of the shared chunk are not public.
    .replace(/^export \{ (.*) \};$/gm, (_, names) =>
      file === 'common.d.ts' ? '' : names.replace(/(?:type )?([^,]+)(?:, |$)/g, 'export $1\n'),
    )
  return [`// ${file}`, ...text.split('\n').filter(line => line.trim() !== ''), ''].join('\n')
}

const files = readdirSync('dist/types').filter(file => file.endsWith('.d.ts'))
const report = files.sort().map(describe).join('\n')
writeFileSync(process.argv.includes('--update') ? COMMITTED : CURRENT, report)
if (readFileSync(COMMITTED, 'utf8') !== report) {
  spawnSync('git', ['--no-pager', 'diff', '--no-index', COMMITTED, CURRENT], { stdio: 'inherit' })
  console.error('The public API has changed. If that is intended, update CHANGELOG.md and run: npm run api -- --update')
  process.exitCode = 1
}
