// The job of nginx.ts with SQLite alone. One transaction stores the lines, their counts and the offset in their file.
import { closeSync, fstatSync, mkdirSync, openSync, readdirSync, readFileSync, readSync } from 'node:fs'
import { DatabaseSync } from 'node:sqlite'
import { setTimeout as sleep } from 'node:timers/promises'
import { gunzipSync } from 'node:zlib'

mkdirSync('data/nginx', { recursive: true })
const database = new DatabaseSync('data/nginx/view.db', { timeout: 10_000 })
database.exec(`PRAGMA journal_mode = WAL;
  CREATE TABLE IF NOT EXISTS hits (site TEXT, status TEXT, count INTEGER, PRIMARY KEY (site, status));
  CREATE TABLE IF NOT EXISTS requests (id INTEGER PRIMARY KEY, site TEXT, line TEXT);
  CREATE TABLE IF NOT EXISTS files (id TEXT PRIMARY KEY, offset INTEGER)`)
const count = database.prepare('INSERT INTO hits VALUES (?, ?, 1) ON CONFLICT DO UPDATE SET count = count + 1')
const insert = database.prepare('INSERT INTO requests VALUES (NULL, ?, ?)')
const statusOf = (line: string) => line.split('"')[2]?.slice(1, 4) ?? 'unknown'
const buffer = Buffer.alloc(1 << 20)

function collect(site: string, fd: number, unzipped?: Buffer): void {
  function linesAt(at: number): string[] {
    const size = unzipped?.copy(buffer, 0, at) ?? readSync(fd, buffer, 0, buffer.length, at)
    return buffer.toString('latin1', 0, size).split('\n').slice(0, -1) // nginx writes ASCII.
  }
  // Rotation changes the name, and compression the inode. The first line stays, and has a timestamp.
  const id = `${site} ${linesAt(0)[0]}`
  let offset = Number(database.prepare('SELECT offset FROM files WHERE id = ?').get(id)?.['offset'] ?? 0)
  for (let lines = linesAt(offset); lines.length > 0; lines = linesAt(offset)) {
    database.exec('BEGIN IMMEDIATE')
    for (const line of lines) {
      insert.run(site, line)
      count.run(site, statusOf(line))
      offset += line.length + 1
    }
    database.prepare('REPLACE INTO files VALUES (?, ?)').run(id, offset)
    database.exec('DELETE FROM requests WHERE id <= (SELECT max(id) FROM requests) - 300000; COMMIT')
  }
}

const folder = process.argv[2] ?? '/var/log/nginx'
const seen = new Map<string, string>()
for (; ; await sleep(1000)) {
  for (const name of readdirSync(folder).filter(name => name.includes('.access.log'))) {
    let fd: number | undefined
    try {
      fd = openSync(`${folder}/${name}`, 'r')
      const { ino, size, mtimeMs } = fstatSync(fd)
      if (seen.get(name) === `${ino} ${size} ${mtimeMs}`) continue
      collect(name.split('.access.log')[0]!, fd, name.endsWith('.gz') ? gunzipSync(readFileSync(fd)) : undefined)
      seen.set(name, `${ino} ${size} ${mtimeMs}`)
    } catch (error) {
      // logrotate has just renamed the file, or is still compressing it.
      if (!['ENOENT', 'Z_BUF_ERROR'].includes(Object(error).code)) throw error
    } finally {
      if (fd !== undefined) closeSync(fd)
    }
  }
}
