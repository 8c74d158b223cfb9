# Runs the gate on every pull request and push to main, and the full suite every night.
name: test

on:
  pull_request:
  push:
    branches: [main]
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    name: ${{ (github.event_name == 'schedule' || github.event_name == 'workflow_dispatch') && 'full suite' || 'gate' }}
    runs-on: ubuntu-24.04
    # The tests are written against Debian's servers. Some create network namespaces and mount file systems.
    container:
      image: golang:1.27-bookworm
      options: --privileged --init
    timeout-minutes: 300
    env:
      CI: "true"
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the upgrade tests build an earlier commit
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: apt-get update -q && apt-get install -y -q bzip2
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cache/go-build
            ~/.cache/staticcheck
            /go/pkg/mod
          key: go-${{ hashFiles('go.sum') }}-${{ github.sha }}
          restore-keys: go-${{ hashFiles('go.sum') }}-
      - if: github.event_name == 'pull_request' || github.event_name == 'push'
        run: bash .ci/run
      - if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
        run: make test-full
      - if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
        name: Check for known vulnerabilities, as a release does
        env:
          CGO_ENABLED: "0"
        run: GOTOOLCHAIN=$(sed -n 's/^toolchain //p' go.mod) go run golang.org/x/vuln/cmd/govulncheck@v1.11.0 ./cmd/millrace
