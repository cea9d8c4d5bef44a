# Publishes a tagged version with provenance. This workflow has never run.
# It cannot publish the first version, because npm trusts a publisher only for an existing package. See CONTRIBUTING.md.
name: release
on:
  push:
    tags: ['v*']
permissions:
  contents: read

jobs:
  ci:
    uses: ./.github/workflows/ci.yml

  all-tests:
    runs-on: ubuntu-24.04
    timeout-minutes: 130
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
      - run: sudo env "PATH=$PATH" bash .ci/run --release

  # The build runs third-party code, so it gets no token that could publish.
  pack:
    needs: [ci, all-tests]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
        with:
          persist-credentials: false
      - uses: actions/setup-node@249970729cb0ef3589644e2896645e5dc5ba9c38 # v6.5.0
        with:
          node-version: 26
          package-manager-cache: false
      - name: Check that the tag names this version
        run: test "$GITHUB_REF_NAME" = "v$(node -p 'require("./package.json").version')"
      # npm runs no prepublishOnly script for a tarball.
      - run: node scripts/check-release.mjs
      # npm rejects a provenance statement unless package.json names the repository that built it.
      - run: npm pkg set repository.type=git "repository.url=git+$GITHUB_SERVER_URL/$GITHUB_REPOSITORY.git"
      - run: npm ci --ignore-scripts
      - run: npm pack
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: tarball
          path: walrus-wal-*.tgz
          if-no-files-found: error

  # Runs no code of the repository or of its dependencies.
  publish:
    needs: pack
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    environment: npm
    permissions:
      # npm's trusted publishing and the provenance statement both use this token. There is no stored secret.
      id-token: write
    steps:
      - uses: actions/setup-node@249970729cb0ef3589644e2896645e5dc5ba9c38 # v6.5.0
        with:
          node-version: 26
          package-manager-cache: false
      # Not into the working directory, where npm would read an .npmrc from the artifact.
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: tarball
          path: tarball
      - name: Publish a prerelease as "next", and any other version as "latest"
        run: |
          version=${GITHUB_REF_NAME#v}
          # The first version is published by hand, before its tag is pushed.
          if [[ $(npm view "walrus-wal@$version" version 2>/dev/null) == "$version" ]]; then
            echo "::notice::Version $version is already on npm, so this run has published nothing."
            exit 0
          fi
          if [[ $GITHUB_REF_NAME == *-* ]]; then tag=next; else tag=latest; fi
          npm publish "./tarball/walrus-wal-$version.tgz" --ignore-scripts --provenance --tag "$tag"
