# Runs the soak tier with fresh seeds. This workflow has never run.
name: soak
on:
  schedule:
    - cron: '17 3 * * 1'
  workflow_dispatch:
permissions:
  contents: read

jobs:
  soak:
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - uses: actions/setup-go@v6
        with:
          go-version: stable
      - uses: mamba-org/setup-micromamba@v2
      - run: npm ci
      - run: sudo env "PATH=$PATH" bash scripts/install-test-tools.sh --soak
      - run: sudo env "PATH=$PATH" npm run soak -- all --minutes 90
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: soak-logs
          path: build/soak
