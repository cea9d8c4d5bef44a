import { createHash } from 'node:crypto'
import { existsSync, mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { extname, join } from 'node:path'
import { brotliCompressSync } from 'node:zlib'

const TYPES = {
  '.html': 'text/html; charset=utf-8',
  '.js': 'text/javascript; charset=utf-8',
  '.css': 'text/css; charset=utf-8',
  '.svg': 'image/svg+xml',
}
const LIBRARIES = ['vite', 'preact', 'uplot']

/**
 * Builds the inspector's page with Vite: `files` has `{ type, base64 }` of each, by name, compressed. The name of the page itself is `''`.
 * Kept in build/inspector-page.json, and made anew only where something that it is made of has changed.
 */
export async function inspectorPage(root) {
  const kept = join(root, 'build', 'inspector-page.json')
  const made = madeOf(root)
  const known = existsSync(kept) ? JSON.parse(readFileSync(kept, 'utf8')) : undefined
  if (known?.made === made) return known
  const page = { made, files: await build(root) }
  mkdirSync(join(root, 'build'), { recursive: true })
  writeFileSync(kept, JSON.stringify(page))
  return page
}

function madeOf(root) {
  const hash = createHash('sha256').update(readFileSync(new URL(import.meta.url)))
  const folder = join(root, 'inspector')
  const files = readdirSync(folder, { recursive: true, withFileTypes: true }).filter(entry => entry.isFile())
  for (const path of files.map(file => join(file.parentPath, file.name)).sort()) hash.update(readFileSync(path))
  for (const name of LIBRARIES) hash.update(readFileSync(join(root, 'node_modules', name, 'package.json')))
  return hash.digest('hex')
}

async function build(root) {
  const { build: vite } = await import('vite')
  const { output } = await vite({
    root: join(root, 'inspector'),
    configFile: false,
    logLevel: 'warn',
    base: './',
    oxc: { jsx: { runtime: 'automatic', importSource: 'preact' } },
    build: {
      write: false,
      target: 'es2022',
      modulePreload: false,
      cssCodeSplit: false,
      assetsInlineLimit: 0,
      rollupOptions: {
        output: { entryFileNames: 'app.js', chunkFileNames: '[name].js', assetFileNames: 'app[extname]' },
      },
    },
  })
  const files = output.map(file => [file.fileName, file.type === 'chunk' ? file.code : file.source])
  files.push(['icon.svg', readFileSync(join(root, 'inspector', 'public', 'icon.svg'))])
  return Object.fromEntries(files.map(([name, content]) => [name === 'index.html' ? '' : name, packed(name, content)]))
}

function packed(name, content) {
  return { type: TYPES[extname(name)], base64: brotliCompressSync(content).toString('base64') }
}
