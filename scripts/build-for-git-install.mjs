// The `prepare` script, which builds dist/ for an install from a Git URL. It is the only script that Yarn 1 and
// `npm install -g` run in their clone. A tarball is already built, and `npm install --strict-allow-scripts` would refuse
// it with this script. So `prepack` removes it from package.json after the build, and `postpack` puts it back.
import { existsSync } from 'node:fs'

/** `prepack` builds for the last two. After `npm ci`, each script that needs dist/ builds it. */
const NEEDS_NO_BUILD = ['ci', 'pack', 'publish']

const NO_BUILD_TOOLS = `walrus-wal cannot be built here, because its development dependencies are not installed.
Bun and "npm install -g" do not install them for a Git URL. Install a tarball instead:

  git clone <URL> walrus-wal && cd walrus-wal && npm ci && npm pack

Then pass the path of that .tgz file to your package manager.`

if (!NEEDS_NO_BUILD.includes(process.env.npm_command)) {
  if (existsSync('node_modules/rolldown')) {
    await import('./build.mjs')
  } else {
    console.error(NO_BUILD_TOOLS)
    process.exitCode = 1
  }
}
