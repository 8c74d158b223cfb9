#!/bin/sh
# Installs the Millrace MQTT broker, a single binary, in /usr/local/bin (as root) or ~/.local/bin.
#
#   sh install.sh [--dir DIR] [--version VERSION] [--from URL]
#
# To upgrade, run it again with another version. To uninstall, delete the binary.
set -eu

version={{.Version}}
from='{{.URL}}'  # base URL; each release is under v<version>
sums={{.Sums}}  # SHA-256 of this release's SHA256SUMS
key='{{.Key}}'  # public key that verifies the SHA256SUMS of every release

fail() { echo "install.sh: $*" >&2; exit 1; }
has() { command -v "$1" >/dev/null; }
sha256() { { sha256sum "$1" || shasum -a 256 "$1" || sha256 -r "$1"; } 2>/dev/null | cut -d ' ' -f 1; }

get() { # get FILE: downloads a release file
  url=$from/v$version/$1
  if has curl; then curl -fsSL -o "$1" "$url"
  elif has wget; then wget -q -O "$1" "$url"
  elif has fetch; then fetch -q -o "$1" "$url"
  elif has /usr/lib/apt/apt-helper; then /usr/lib/apt/apt-helper -qq download-file "$url" "$1"
  else fail "curl or wget is needed to download Millrace: install one of them"
  fi || fail "failed to download $url: check that version $version exists and that $from is reachable"
}

verify_sums() { # verifies the signature of SHA256SUMS or, without openssl, its embedded checksum
  if [ -n "$key" ] && has openssl; then
    get SHA256SUMS.sig
    echo "$key" > key.pem
    openssl dgst -sha256 -verify key.pem -signature SHA256SUMS.sig SHA256SUMS >/dev/null 2>&1 ||
      fail "the signature of $from/v$version/SHA256SUMS is invalid: nothing was installed"
  elif [ "$(sha256 SHA256SUMS)" != $sums ]; then
    fail "$from/v$version/SHA256SUMS does not match the checksum in this script. To install a version other than {{.Version}}, install openssl or use that version's install.sh"
  fi
}

platform() { # prints the OS and architecture as they appear in archive names
  case $(uname -m) in
    x86_64 | amd64) arch=amd64 ;;
    aarch64 | arm64) arch=arm64 ;;
    armv6* | armv7* | armv8*) arch=arm ;;
    *) arch=$(uname -m) ;;
  esac
  echo "$(uname -s | tr '[:upper:]' '[:lower:]')_$arch"
}

main() {
  dir=${HOME:-}/.local/bin
  [ "$(id -u)" != 0 ] || dir=/usr/local/bin
  while [ $# -gt 0 ]; do
    [ $# -gt 1 ] || fail "option $1 is unknown or has no value; valid options: --dir DIR, --version VERSION, --from URL"
    case $1 in
      --dir) dir=$2 ;;
      --version) version=${2#v} ;;
      --from) from=${2%/} ;;
      *) fail "unknown option $1; valid options: --dir DIR, --version VERSION, --from URL" ;;
    esac
    shift 2
  done

  mkdir -p "$dir" && dir=$(cd "$dir" && pwd) && new=$(mktemp -d "$dir/.millrace.XXXXXX") || fail "cannot write to $dir: choose another directory with --dir"
  trap 'rm -rf "$new"' EXIT
  cd "$new"
  get SHA256SUMS
  verify_sums
  archive=millrace_${version}_$(platform).tar.gz
  sum=$(grep " $archive\$" SHA256SUMS | cut -d ' ' -f 1)
  [ -n "$sum" ] || fail "version $version is not available for this platform: $archive is not in the release"
  get "$archive"
  [ "$(sha256 "$archive")" = "$sum" ] || fail "checksum mismatch for $archive: the download is corrupt, try again"
  tar -xzf "$archive" millrace
  ./millrace version
  mv -f millrace "$dir/millrace"
  echo "Installed Millrace in $dir. To start a broker, run: $(command -v millrace | grep -qx "$dir/millrace" || echo "$dir/")millrace serve"
}

main "$@" # called on the last line, so that a truncated download does nothing
