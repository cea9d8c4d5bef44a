#!/usr/bin/env bash
# Runs the long tests, which take hours. Requires root and scripts/install-test-tools.sh.
set -euo pipefail
cd "$(dirname "$0")/.."
export PATH=$PWD/build/tools:$PATH

# The tiers cannot run together, because both compile the crash simulation into build/crash.
WALRUS_SOAK=1 npm test
WALRUS_SOAK=1 npm run test:integration
npm run soak:crash -- --minutes 30
for script in soak:corruption soak:consumers fuzz kill9 drill mutants; do
  npm run "$script"
done
node test/matrix/runtimes.mjs --suites
for seed in {2..20}; do
  SEED=$seed npx vitest run test/ship/simulation.integration.test.ts -t 'restores every'
done
