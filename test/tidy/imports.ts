import { posix } from 'node:path'
import type { Source } from './source.js'

/**
 * The import table of docs/internals/architecture.md. A row names modules by their path under src, without the ending: `codec` is
 * everything in that folder. The first row that fits a module is its row. Modules of one folder may import each other.
 */
const floor = [
  'errors',
  'contract',
  'options',
  'check-options',
  'closed',
  'keep-alive',
  'abort',
  'clock',
  'course',
  'emit',
  'end-listeners',
  'sizes',
  'timers',
  'waiting',
  'catch-up',
  'types',
  'report-types',
  'support',
  'stamp',
  'timestamp',
  'headers',
  'log-behind',
]
/** The part of file-system that knows no operating system. */
const fileSystemBoundary = [
  'types',
  'block',
  'errno',
  'io-error',
  'transfer',
  'two-slot-file',
  'give-name',
  'sync-name',
  'create-anew',
  'remove-file',
  'file-mode',
  'examined',
  'lock-text',
].map(name => `file-system/${name}`)
const entryPoints = ['index', 'inspector', 'jetstream', 'opentelemetry', 'prometheus', 'rxjs', 'ship', 'testing']
const compositionRoots = [
  'copy',
  'open',
  'open-memory',
  'open-jetstream',
  'follow-jetstream',
  'jetstream-backup',
  'follow',
  'inspect',
  'verify',
  'repair',
  'trim',
  'snapshot-store',
  'restore-wal',
  'cli',
]
/** What may import them: a restore repairs what it could save. */
const overRoots = [...entryPoints, 'cli', 'restore-wal', 'standby', 'jetstream-backup', 'open-jetstream']
const everything = ['']

const importTable: { modules: string[]; mayImport: string[] }[] = [
  { modules: floor, mayImport: floor },
  { modules: ['codec'], mayImport: floor },
  { modules: ['file-system'], mayImport: ['codec', ...floor] },
  { modules: ['segments'], mayImport: ['codec', ...fileSystemBoundary, ...floor] },
  { modules: ['log'], mayImport: ['segments', 'codec', ...fileSystemBoundary, ...floor] },
  { modules: ['damage'], mayImport: ['segments', 'codec', ...fileSystemBoundary, ...floor] },
  {
    modules: ['memory'],
    mayImport: [
      'log/reading/indexed-cursor',
      'log/reading/refusals',
      'log/reading/seek',
      'log/reading/reverse-cursor',
      'log/announcer',
      'log/writing/statistics',
      'codec',
      ...floor,
    ],
  },
  {
    modules: ['jetstream'],
    mayImport: [
      'log/reading/indexed-cursor',
      'log/reading/entry-head',
      'log/reading/own-data',
      'log/reading/refusals',
      'log/reading/seek',
      'log/reading/reverse-cursor',
      'log/announcer',
      'log/writing/statistics',
      'memory/memory-refusals',
      'codec',
      ...floor,
    ],
  },
  { modules: ['consumers'], mayImport: [...fileSystemBoundary, ...floor] },
  { modules: ['streams', 'transaction'], mayImport: floor },
  { modules: ['reader'], mayImport: ['streams', 'consumers', ...floor] },
  { modules: ['wal'], mayImport: ['reader', 'transaction', 'streams', 'consumers', ...floor] },
  {
    modules: ['take-lock', 'other-writer'],
    mayImport: ['take-lock', 'other-writer', 'segments', 'codec', 'file-system', ...floor],
  },
  {
    modules: ['verify-opened'],
    mayImport: ['consumers', 'damage', 'segments', ...fileSystemBoundary, ...floor],
  },
  { modules: ['snapshots'], mayImport: ['codec', ...fileSystemBoundary, ...floor] },
  { modules: ['health', 'metrics', 'tracing'], mayImport: floor },
  { modules: ['inspector-server'], mayImport: ['segments', 'codec', 'file-system', 'health', ...floor] },
  {
    modules: ['standby'],
    mayImport: [
      'log/replicas',
      'consumers',
      'segments',
      'codec',
      'file-system',
      'reader',
      'follow',
      'open',
      'take-lock',
      ...floor,
    ],
  },
  { modules: ['ship'], mayImport: ['consumers', 'segments', 'codec', 'file-system', ...floor] },
  { modules: compositionRoots, mayImport: everything },
  { modules: entryPoints, mayImport: everything },
]

/** The table as docs/internals/architecture.md prints it, a line for each row. */
export function importTableLines(): string[] {
  return importTable.map(({ modules, mayImport }) => `| ${rowTitle(modules)} | ${allowedText(mayImport)} |`)
}

/** What of file-system every layer may know, as docs/internals/architecture.md says it. */
export function boundaryLine(): string {
  return `The boundary of \`file-system\`: ${quoted(fileSystemBoundary)}.`
}

function rowTitle(modules: string[]): string {
  if (modules === floor) return `the floor: ${quoted(floor)}`
  if (modules === compositionRoots) return `composition roots: ${quoted(modules)}`
  return modules === entryPoints ? `entry points: ${quoted(modules)}` : quoted(modules)
}

function allowedText(allowed: string[]): string {
  if (allowed === everything) return 'everything'
  if (allowed === floor) return 'the floor'
  const holds = (group: string[]) => group.every(module => allowed.includes(module))
  const single = allowed.filter(module => !floor.includes(module) && !fileSystemBoundary.includes(module))
  const groups = [
    ...(single.length > 0 ? [quoted(single)] : []),
    ...(holds(fileSystemBoundary) ? ['the boundary of `file-system`'] : []),
    ...(holds(floor) ? ['the floor'] : []),
  ]
  return groups.join(', ')
}

function quoted(modules: string[]): string {
  return modules.map(module => `\`${module}\``).join(', ')
}

/** Packages and built-in modules that only the modules named here may import. */
const reserved = [
  {
    specifier: /^(node:)?(fs|fs\/promises|child_process|net|dgram)$/,
    modules: ['file-system/node', 'file-system/lock', 'file-system/flock', 'cli', 'standby', 'jetstream-backup'],
  },
  { specifier: /^(node:)?https?$/, modules: ['cli', 'standby', 'inspector-server/adapters'] },
  { specifier: /^@nats-io\//, modules: ['jetstream', 'open-jetstream', 'follow-jetstream'] },
  { specifier: /^@opentelemetry\//, modules: ['metrics/opentelemetry', 'tracing'] },
  { specifier: /^rxjs(\/|$)/, modules: ['streams/rxjs'] },
]

/** What a source file imports against the table, as sentences. */
export function importViolations(sources: readonly Source[]): string[] {
  return sources.flatMap(source => {
    const module = moduleName(source.path)
    return [...shapeViolations(source, module), ...rowViolations(source, module), ...reservedViolations(source, module)]
  })
}

function shapeViolations(source: Source, module: string): string[] {
  const mixed = entryPoints.includes(module) && !source.onlyReExports
  return mixed ? [`${source.path} is an entry point: it lists exports from elsewhere and holds nothing else`] : []
}

function rowViolations(source: Source, module: string): string[] {
  const row = importTable.find(({ modules }) => isRowOf(module, modules))
  if (!row)
    return [`${source.path} has no row in the import table: add one to test/tidy/imports.ts and ARCHITECTURE.md`]
  return localImports(source)
    .filter(({ target }) => !mayImport(module, target, row.mayImport))
    .map(({ target }) => `${source.path} must not import ${target}: the import table does not allow it`)
}

/** An entry point may have the name of a folder that it exports from. */
function isRowOf(module: string, modules: string[]): boolean {
  return entryPoints.includes(module) ? modules === entryPoints : modules !== entryPoints && isAmong(module, modules)
}

function mayImport(module: string, target: string, allowed: string[]): boolean {
  if (entryPoints.includes(target)) return false
  if (isAmong(target, compositionRoots) && !isAmong(module, overRoots)) return sameFolder(module, target)
  return allowed === everything || sameFolder(module, target) || isAmong(target, allowed)
}

function sameFolder(module: string, target: string): boolean {
  const folder = module.split('/', 1)[0]
  return module.includes('/') && target.startsWith(`${folder}/`)
}

function reservedViolations(source: Source, module: string): string[] {
  return reserved.flatMap(({ specifier, modules }) =>
    source.imports
      .filter(imported => specifier.test(imported.specifier) && !isAmong(module, modules))
      .map(imported => `${source.path} must not import ${imported.specifier}: only ${modules.join(' and ')} may`),
  )
}

/** Each circle of modules that import values or types of each other, once, as `a -> b -> a`. */
export function importCycles(sources: readonly Source[]): string[] {
  const graph = new Map(sources.map(source => [moduleName(source.path), importTargets(source)]))
  const settled = new Set<string>()
  const cycles: string[] = []
  const visit = (module: string, trail: string[]) => {
    const start = trail.indexOf(module)
    if (start !== -1) cycles.push([...trail.slice(start), module].join(' -> '))
    if (start !== -1 || settled.has(module)) return
    for (const target of graph.get(module) ?? []) visit(target, [...trail, module])
    settled.add(module)
  }
  for (const module of graph.keys()) visit(module, [])
  return cycles
}

function importTargets(source: Source): string[] {
  return localImports(source).map(({ target }) => target)
}

function localImports(source: Source): { target: string }[] {
  return source.imports
    .filter(({ specifier }) => specifier.startsWith('.'))
    .map(({ specifier }) => ({ target: moduleName(posix.join(posix.dirname(source.path), specifier)) }))
}

function isAmong(module: string, rows: readonly string[]): boolean {
  return rows.some(row => row === '' || module === row || module.startsWith(`${row}/`))
}

/** `src/codec/metadata/block.ts` is `codec/block`. */
function moduleName(path: string): string {
  return path.replace(/^src\//, '').replace(/\.[jt]s$/, '')
}
