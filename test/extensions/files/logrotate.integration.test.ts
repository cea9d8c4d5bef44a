// Runs followFiles() in a process that is killed, beside the real logrotate and nginx.
import { type ChildProcess, execFile, spawn } from 'node:child_process'
import { once } from 'node:events'
import * as fs from 'node:fs'
import { request } from 'node:http'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { promisify } from 'node:util'
import { gunzipSync } from 'node:zlib'
import { beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { assertBuildIsFresh, projectRoot } from '../../helpers/project.js'
import { IS_SOAK } from '../../helpers/tier.js'
import { eventually, lines, setUp, storedIn } from './rig.js'

const ROUNDS = IS_SOAK ? 30 : 4
const FOLLOWING = { name: 'logs', match: /\.log$/ }

/** Without the pause, logrotate could compress and remove a file that nginx still writes to. */
const REOPEN = ['sharedscripts', 'postrotate', 'kill -USR1 $(cat ROOT/nginx.pid); sleep 0.1', 'endscript']

const COLLECTOR = `
  import { openWal, text } from 'walrus-wal'
  import { followFiles } from 'walrus-wal/files'
  const [log, folder] = process.argv.slice(1)
  const wal = await openWal(log, { encoding: text() })
  console.log('ready')
  await followFiles(wal, folder, { name: 'logs', match: /\\.log$/, settleMs: 600_000 })`

async function kill(child: ChildProcess): Promise<void> {
  if (child.exitCode === null && child.signalCode === null)
    await Promise.all([once(child, 'exit'), child.kill('SIGKILL')])
}

async function setUpRotation(directives: string[]) {
  const rig = await setUp()
  const { root, inbox } = rig
  const config = join(root, 'logrotate.conf')
  fs.writeFileSync(config, `${inbox}/*.log {\nrotate 99\n${directives.join('\n').replace('ROOT', root)}\n}\n`, {
    mode: 0o644,
  })
  fs.chmodSync(inbox, 0o755)
  const rotate = () => promisify(execFile)('logrotate', ['-f', '-s', join(root, 'logrotate.state'), config])

  async function startCollector(): Promise<ChildProcess> {
    const args = ['--input-type=module', '-e', COLLECTOR, join(root, 'collected'), inbox]
    const child = spawn(process.execPath, args, { cwd: projectRoot, stdio: ['ignore', 'pipe', 'inherit'] })
    onTestFinished(() => kill(child))
    await Promise.race([once(child.stdout, 'data'), once(child, 'exit')])
    return child
  }

  /** Rotates while `write` is called again and again, and kills the collector in every second round. */
  async function rotateWithKills(write: () => unknown): Promise<void> {
    let collector = await startCollector()
    let isDone = false
    const writing = (async () => {
      for (; !isDone; await sleep(2)) await write()
    })()
    try {
      for (let round = 1; round <= ROUNDS; round++) {
        await sleep(200)
        await rotate()
        if (round % 2 === 1) continue
        await sleep((round * 37) % 120)
        expect(collector.exitCode).toBe(null)
        await kill(collector)
        if (round < ROUNDS) collector = await startCollector()
      }
    } finally {
      isDone = true
      await writing
    }
  }

  /** Completes the log, and returns its lines and those that the files have. */
  async function finish() {
    const wal = await rig.open('collected')
    const { unread } = await rig.run(FOLLOWING, wal)
    const paths = fs.readdirSync(inbox, { recursive: true }).map(name => join(inbox, String(name)))
    const contents = paths
      .filter(path => fs.statSync(path).isFile())
      .map(path => String(path.endsWith('.gz') ? gunzipSync(fs.readFileSync(path)) : fs.readFileSync(path)))
    const inFiles = contents.flatMap(content => content.replace(/^\0+/, '').split('\n').slice(0, -1))
    expect(inFiles).not.toEqual([])
    return { stored: await storedIn(wal), inFiles, unread }
  }
  return { ...rig, rotate, rotateWithKills, finish }
}

/** Starts two sites, each with its own access log. */
async function startNginx(root: string, inbox: string) {
  const sites = ['shop', 'blog']
  const temporary = ['client_body', 'proxy', 'fastcgi', 'uwsgi', 'scgi'].map(name => `${name}_temp_path ${root}/temp;`)
  const servers = sites.map(
    site => `server { listen unix:${root}/${site}.sock; access_log ${inbox}/${site}.log; return 200; }`,
  )
  const config = `daemon off; master_process off; pid ${root}/nginx.pid; events {} http { ${[...temporary, ...servers].join('\n')} }`
  fs.writeFileSync(join(root, 'nginx.conf'), config)
  const nginx = spawn('nginx', ['-e', '/dev/null', '-c', join(root, 'nginx.conf')], { stdio: 'ignore' })
  onTestFinished(() => kill(nginx))

  const get = (site: string, path: string) =>
    new Promise((resolve, reject) => {
      const options = { socketPath: `${root}/${site}.sock`, path, agent: false }
      request(options, response => response.resume().on('end', resolve))
        .on('error', reject)
        .end()
    })
  // Both logs begin with the same line.
  for (const site of sites) await eventually(() => get(site, '/health'))
  let count = 0
  return { nginx, sendRequests: () => Promise.all(sites.map(site => get(site, `/${site}/${++count}`))) }
}

describe('followFiles() beside logrotate', () => {
  beforeAll(assertBuildIsFresh)

  it.each([['create, compress'], ['create, olddir old, createolddir, compress, delaycompress']])(
    'stores the access logs of two nginx sites with %s',
    async directives => {
      const { root, inbox, rotateWithKills, finish } = await setUpRotation([...directives.split(', '), ...REOPEN])
      const { nginx, sendRequests } = await startNginx(root, inbox)
      await rotateWithKills(sendRequests)
      await kill(nginx)

      const { stored, inFiles, unread } = await finish()
      expect(unread).toEqual([])
      expect(stored.sort()).toEqual(inFiles.sort())
    },
  )

  it.each([
    ['appends', 'a'],
    ['keeps its offset', 'w'],
  ])('stores each line once with copytruncate and a writer that %s', async (_, flags) => {
    const { path, rotateWithKills, finish } = await setUpRotation(['copytruncate'])
    const fd = fs.openSync(path('app.log'), flags)
    onTestFinished(() => fs.closeSync(fd))
    let count = 0
    await rotateWithKills(() => fs.writeSync(fd, `${++count} ${'.'.repeat(100)}\n`))

    // The log can also have lines that copytruncate has destroyed.
    const { stored, inFiles } = await finish()
    const unique = new Set(stored)
    expect(unique.size).toBe(stored.length)
    expect(inFiles.filter(line => !unique.has(line))).toEqual([])
  })

  it('catches up in order after five rotations', async () => {
    const { path, run, rotate, stored } = await setUpRotation(['create', 'compress', 'delaycompress'])
    const parts = Array.from({ length: 7 }, (_, i) => lines(`part${i}`, 100))
    for (const [i, part] of parts.entries()) {
      fs.appendFileSync(path('app.log'), part)
      if (i === 0) await run(FOLLOWING)
      else if (i < 6) await rotate()
      await sleep(20)
    }
    expect((await run(FOLLOWING)).unread).toEqual([])
    expect(await stored()).toEqual(parts.join('').trimEnd().split('\n'))
  })
})
