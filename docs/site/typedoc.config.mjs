import { pages } from './pages.mjs'

export default {
  name: 'walrus-wal',
  entryPoints: [
    '../../src/index.ts',
    '../../src/rxjs.ts',
    '../../src/extensions/*/index.ts',
    '../../src/extensions/telemetry/{opentelemetry,prometheus}.ts',
  ],
  tsconfig: '../../tsconfig.build.json',
  readme: '../../README.md',
  plugin: ['./titles.mjs'],
  headings: {
    readme: false,
    document: false,
  },
  navigation: {
    includeGroups: true,
  },
  out: '../../build/site',
  searchInComments: true,
  searchInDocuments: true,
  sortEntryPoints: false,
  excludeExternals: true,
  excludeInternal: true,
  disableSources: true,
  skipErrorChecking: true,
  highlightLanguages: [
    'bash',
    'console',
    'diff',
    'dockerfile',
    'html',
    'ini',
    'javascript',
    'json',
    'nginx',
    'sql',
    'typescript',
    'yaml',
  ],
  ignoredHighlightLanguages: ['crontab'],
  externalSymbolLinkMappings: {
    '@types/node': { 'Stream.pipe': 'https://nodejs.org/api/stream.html#readablepipedestination-options' },
  },
  validation: {
    notExported: false,
  },
  projectDocuments: pages.map(({ path }) => path),
  groupOrder: [...new Set(pages.map(({ part }) => part)), '*'],
}
