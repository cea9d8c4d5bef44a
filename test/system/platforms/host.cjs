// Changes the built-ins as a host application can. Usage: WALRUS_HOST=NAME node --require ./host.cjs PROGRAM
const { join } = require('node:path')

const installed = name => require(join(__dirname, '../../../build/tools/hosts/node_modules', name))

const hosts = {
  'zone.js': () => installed('zone.js/bundles/zone-node.umd.js'),
  Bluebird() {
    globalThis.Promise = installed('bluebird')
  },
  // Error.prototype stays as it is, because Node.js could no longer create its own AbortError.
  'frozen prototypes'() {
    const generators = [function* () {}, async function* () {}].map(generator => Object.getPrototypeOf(generator))
    for (const { prototype } of [Object, Array, Function, Promise, Map, Set, ...generators])
      for (let at = prototype; at !== null; at = Object.getPrototypeOf(at)) Object.freeze(at)
  },
}

hosts[process.env.WALRUS_HOST]()
