# Pushing a tag such as v0.1.0 creates a draft GitHub release and publishes the npm packages.
# Publishing needs the secret NPM_TOKEN in the environment "npm".
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  ci:
    uses: ./.github/workflows/ci.yml

  # The executable contains a code cache, which only a host of the same architecture can produce.
  build-arm64:
    runs-on: ubuntu-24.04-arm
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/setup
      - run: npm run release -- --programs dist/arm64
      - name: Test the binaries
        run: sudo --preserve-env env "PATH=$PATH" npm test -- test/integration/process
        env:
          QUORATE_PROGRAMS: ${{ github.workspace }}/dist/arm64
      - uses: actions/upload-artifact@v4
        with:
          name: arm64
          path: dist/arm64/etcd
          if-no-files-found: error

  build:
    needs: build-arm64
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/setup
      - name: Check that the tag matches the package version
        run: test "$GITHUB_REF_NAME" = "v$(node -p 'require("./package.json").version')"
      - uses: actions/download-artifact@v4
        with:
          name: arm64
          path: dist/arm64
      - name: Build the artifacts with npm run release, and test their installation
        run: sudo --preserve-env env "PATH=$PATH" npm run nightly -- --install package install
        env:
          RELEASE_FLAGS: --add dist/arm64/etcd
      - uses: actions/upload-artifact@v4
        with:
          name: release
          path: dist/release
          if-no-files-found: error

  publish:
    needs: [ci, build]
    runs-on: ubuntu-24.04
    environment: npm
    permissions:
      contents: write
      id-token: write # For npm provenance.
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-node@v4
        with:
          node-version: 24
          registry-url: https://registry.npmjs.org
      - run: npm ci
      - uses: actions/download-artifact@v4
        with:
          name: release
          path: dist/release
      - run: gh release create "$GITHUB_REF_NAME" --draft --notes-file CHANGELOG.md dist/release/*
        env:
          GH_TOKEN: ${{ github.token }}
      - name: Record the repository, which npm provenance requires
        run: >-
          npm pkg set "repository.url=git+$GITHUB_SERVER_URL/$GITHUB_REPOSITORY.git"
          --workspaces --include-workspace-root
      - run: npm publish --workspaces --include-workspace-root
        env:
          NODE_AUTH_TOKEN: ${{ secrets.NPM_TOKEN }}
