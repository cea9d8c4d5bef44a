// Runs the installed package with other packages' streams, on the current and the oldest supported Node.js.
import { nodePackages, Project, report } from './lib.mjs'

const packages = [
  'rxjs@7.8.2',
  'pino@10',
  'koa@2.16',
  '@hapi/hapi@21',
  '@aws-sdk/client-s3@3',
  '@aws-sdk/lib-storage@3',
  'winston@3',
  'csv-parse@7',
  'split2@4',
  'stream-json@3',
  ...nodePackages(20),
]
const project = new Project(packages)
project.copy('stream-clients.mjs')
const { clients } = JSON.parse(project.must(process.execPath, 'stream-clients.mjs'))

function clientFailure({ status, output }) {
  return status === 0 && output.includes('client ok') ? undefined : `exit code ${status}\n${output.slice(0, 3000)}`
}

const cases = []
for (const [name, executable] of Object.entries(project.nodes(20))) {
  for (const client of clients)
    cases.push([`${client}, ${name}`, () => clientFailure(project.run(executable, 'stream-clients.mjs', client))])
}
await report('streams', cases)
project.remove()
