// Writes docs/reference/cli.md: what each command says of itself, and what it prints on a log that is made for it.
import { execFileSync, spawnSync } from 'node:child_process'
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'

const root = fileURLToPath(new URL('../..', import.meta.url))
const program = join(root, 'dist', 'cli', 'walrus.cjs')
export const PAGE = join(root, 'docs', 'CLI.md')
const { version } = JSON.parse(readFileSync(join(root, 'package.json'), 'utf8'))

const HEAD = `# The command line

\`npx walrus-wal <command>\`, or \`walrus <command>\` where the package is installed. Data go to standard output, everything else to standard error. Exit codes: 0 done, 1 wrong use or no answer, 130 interrupted (0 for \`ship\`, which runs until then); \`verify\`: 2 torn at the
end only, 3 damaged; \`doctor\`: 3 where a promise does not hold. A pipe that its reader closes ends a command quietly. \`NO_COLOR\` and \`FORCE_COLOR=0\` turn colours off, \`FORCE_COLOR=1\` turns them on; otherwise a terminal has them, and a pipe
never. Progress bars are for terminals; \`--no-progress\` turns them off. An error is one line that ends in the section of [ERRORS.md](ERRORS.md) to read. What to do when something is wrong: [RUNBOOK.md](RUNBOOK.md).

This page is made by \`npm run docs:cli\`, and a test makes it anew and compares: every line below was printed by the command above it. \`…\` stands for what differs from run to run.
`

/** What is typed for each command, in this order on the same log, so that each finds what it needs. */
const TYPED = {
  append: ['printf "coffee\\ntea\\ncake\\n" | walrus append orders'],
  info: ['walrus info orders'],
  cat: [
    'walrus cat orders --limit 3',
    'walrus cat orders --filter \'data.includes("7")\' --from 150 --limit 2 --format ndjson',
  ],
  tail: ['walrus tail orders -n 2 --format raw'],
  dump: ['walrus dump orders 2 --limit 1'],
  verify: ['walrus verify orders'],
  repair: ['walrus repair orders --dry-run'],
  trim: ['walrus trim orders --before 54'],
  copy: ['walrus copy orders typed --log-format ndjson'],
  backup: ['walrus backup orders copy'],
  ship: ['walrus ship orders archive --once'],
  'verify-archive': ['walrus verify-archive archive'],
  restore: ['walrus restore copy restored', 'walrus info restored'],
  consumers: [
    'walrus consumers list orders',
    'walrus consumers seek orders mailer 100',
    'walrus consumers show orders mailer',
    'walrus consumers delete orders mailer',
  ],
  doctor: ['walrus doctor orders'],
  completion: ['walrus completion bash | head -1'],
}
const ORDER = Object.keys(TYPED)

/** The whole page. */
export function page() {
  const directory = mkdtempSync(join(tmpdir(), 'walrus-cli-page-'))
  try {
    const shown = Object.fromEntries(ORDER.map(name => [name, typed(name, directory)]))
    const sections = commands().map(name =>
      [`## walrus ${name}`, fence('', helpOf(name)), ...(shown[name] ?? [])].join('\n\n'),
    )
    return `${[HEAD, fence('', helpOf()), ...sections].join('\n')}\n`.replace(/\n{3,}/g, '\n\n').replace(/\n+$/, '\n')
  } finally {
    rmSync(directory, { recursive: true })
  }
}

function fence(kind, text) {
  return `\`\`\`${kind}\n${text.trimEnd()}\n\`\`\`\n`
}

function walrus(...args) {
  return execFileSync(process.execPath, [program, ...args], { encoding: 'utf8', env: plainEnvironment() })
}

/** Of `walrus`, or of one command and those below it. */
function helpOf(...names) {
  const text = walrus(...names, '--help')
  if (names.length !== 1 || names[0] !== 'consumers') return text
  return [text, ...commandsIn(text).map(name => walrus(...names, name, '--help'))].join('\n')
}

function commands() {
  return commandsIn(walrus('--help'))
}

function commandsIn(help) {
  const [, list = ''] = help.split('\nCommands:\n')
  const found = [...list.split('\n\n')[0].matchAll(/^ {2}([a-z][\w-]*)/gm)].map(([, name]) => name)
  return found.filter(name => name !== 'help')
}

/** What is typed for a command, and what it prints on either output. */
function typed(name, directory) {
  if (name === 'info') makeOrders(directory)
  return TYPED[name].flatMap(line => {
    const script = `exec 2>&1\nwalrus() { "${process.execPath}" "${program}" "$@"; }\n${line}`
    const { stdout } = spawnSync('sh', ['-c', script], { cwd: directory, encoding: 'utf8', env: plainEnvironment() })
    return [fence('sh', line), fence('text', settled(stdout, directory))]
  })
}

/** More entries, in segments and commits that are the same at each run, and a consumer. */
function makeOrders(directory) {
  const script = `import { openWal, text } from ${JSON.stringify(new URL('../../dist/index.js', import.meta.url).href)}
    const wal = await openWal('orders', { encoding: text() })
    for (let first = 4; first < 204; first += 50) {
      await wal.rotate()
      await wal.appendBatch(Array.from({ length: 50 }, (_, n) => 'order ' + (first + n)))
    }
    await wal.consumer('mailer').checkpoint(150)
    await wal.close()`
  execFileSync(process.execPath, ['--input-type=module', '-e', script], { cwd: directory })
}

function plainEnvironment() {
  const { CI: _, FORCE_COLOR: __, ...environment } = process.env
  return { ...environment, NO_COLOR: '1', LC_ALL: 'C', COLUMNS: '80' }
}

/** Without what is another at each run. */
function settled(text, directory) {
  return text
    .replaceAll(directory, '…')
    .replace(/\b(good|note|bad) .*$/gm, line =>
      line.replace(/^(\w+ +[\w ]{11}).*/, '$1 …').replace(/^(good|note|bad) /, '… '),
    )
    .replace(/\d{4}-\d\d-\d\dT[\d:.]+Z/g, '…')
    .replace(/"(timestamp|checksum)":[\d.]+/g, '"$1":…')
    .replace(/\b[\da-f]{8,}\b/g, hex => (/^\d{16}$/.test(hex) ? hex : '…'))
    .replace(/(createdAt|sealedAt|salt|logId|id|Crc|minTimestamp|maxTimestamp)("?[:=])"?[\w.…-]+"?/g, '$1$2…')
    .replace(/\b[\d.]+ (B|KiB|MiB|GiB)\b/g, '… bytes')
    .replace(/(ffset|floor|publishedEnd)("?[:=])\d+/g, '$1$2…')
    .replace(/\d+ objects?/g, '… objects')
    .replace(/[\d.]+ ms/g, '… ms')
    .replace(/process \d+ on \S+/g, 'process …')
    .replace(/ +…/g, ' …')
}

if (process.argv[1] === fileURLToPath(import.meta.url)) {
  writeFileSync(PAGE, page())
  console.log(`docs/reference/cli.md: walrus ${version}`)
}
