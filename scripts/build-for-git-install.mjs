// To install from a git URL, npm clones the repository, runs `npm install` in the clone, and packs it without `prepack`.
// This script builds dist/ at the end of that `npm install`.
//
// It is the `postprepare` script, and not the usual `prepare`. npm counts `prepare` as an install script of a tarball
// too, and asks the user to approve it. Before npm 11, `npm pack --ignore-scripts` also runs `prepare`, which would delete
// dist/ under the tests that run meanwhile.

// `npm ci` runs this too, but each script that needs dist/ builds it.
if (process.env.npm_command !== 'ci') await import('./build.mjs')
