# Publishes a release when a tag such as v0.9.0 is pushed. The files are the output of
# `make release VERSION=0.9.0`. See CONTRIBUTING.md for which of them are reproducible.
name: release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+*"]

permissions: {}

jobs:
  release:
    runs-on: ubuntu-24.04
    permissions:
      contents: write # to create the GitHub release
      packages: write # to push the container image
    env:
      VERSION: ${{ github.ref_name }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6 # v6 is the first version that reads the toolchain line of go.mod
        with:
          go-version-file: go.mod
          cache: false # keeps files cached by other workflows out of the release
      - name: Check the toolchain
        run: |
          want=$(sed -n 's/^toolchain //p' go.mod)
          have=$(go env GOVERSION)
          test "$have" = "$want" || { echo "go.mod requires toolchain $want, but $have is installed" >&2; exit 1; }
      - name: Check for known vulnerabilities
        env:
          CGO_ENABLED: "0" # matches the release build
        run: go run golang.org/x/vuln/cmd/govulncheck@v1.11.0 ./cmd/millrace
      - name: Build the release
        env:
          RELEASE_KEY: ${{ secrets.RELEASE_KEY }}
        run: |
          test -n "$RELEASE_KEY" || { echo "the secret RELEASE_KEY is not set; see CONTRIBUTING.md" >&2; exit 1; }
          make release VERSION="$VERSION"
      - name: Publish the image
        env:
          TOKEN: ${{ github.token }}
        run: |
          skopeo copy --all --dest-creds "$GITHUB_ACTOR:$TOKEN" "oci-archive:bin/release/$VERSION/millrace_${VERSION#v}_image.tar" \
            "docker://ghcr.io/millrace-mq/millrace:${VERSION#v}"
      - name: Publish the files
        env:
          GH_TOKEN: ${{ github.token }}
          PRERELEASE: ${{ contains(github.ref_name, '-') }} # keeps a release candidate from becoming the latest release
        run: |
          gh release create "$VERSION" --repo "$GITHUB_REPOSITORY" --verify-tag --prerelease="$PRERELEASE" \
            --notes-file "bin/release/$VERSION/NOTES.md" bin/release/"$VERSION"/*
