#!/bin/sh
# Installs the warren binary of one release, after verifying its checksum. It starts nothing.
#
#   WARREN_RELEASE_URL  where the release's files are; the default is where this script was published
#   WARREN_INSTALL_DIR  where the binary goes; the default is /usr/local/bin
set -eu

fail() {
    echo "error: $*" >&2
    exit 1
}

download() {
    curl --silent --show-error --fail --location --proto-redir =https --connect-timeout 30 --speed-limit 1 --speed-time 60 \
        --output "$work/$1" "$url/$1" || fail "cannot download $url/$1; nothing was installed"
}

# Everything is in a function, so that a truncated download of this script runs nothing.
main() {
    url=${WARREN_RELEASE_URL:-@URL@}
    directory=${WARREN_INSTALL_DIR:-/usr/local/bin}
    [ -n "$url" ] || fail "this script belongs to no published release; set WARREN_RELEASE_URL"
    case "$(uname -s) $(uname -m)" in
    "Linux x86_64" | "Linux aarch64") archive=warren-@VERSION@-linux-$(uname -m).tar.gz ;;
    "Darwin x86_64" | "Darwin arm64") archive=warren-@VERSION@-macos-$(uname -m).tar.gz ;;
    MINGW* | MSYS* | CYGWIN*) fail "on Windows, run this in WSL" ;;
    *) fail "Warren runs on Linux and macOS with x86_64 or arm64, but this is $(uname -s) $(uname -m)" ;;
    esac
    # macOS only has the second.
    checksum=sha256sum
    command -v sha256sum >/dev/null || checksum="shasum -a 256"
    for tool in awk curl gzip "${checksum%% *}" tar; do
        command -v "$tool" >/dev/null || fail "$tool is not installed"
    done
    mkdir -p "$directory" && [ -w "$directory" ] ||
        fail "cannot write to $directory; run this as root, or set WARREN_INSTALL_DIR"
    # On the same file system, so that the last step is an atomic rename, even over a running
    # binary.
    work=$(mktemp -d "$directory/.warren.XXXXXX")
    trap 'rm -rf "$work"' EXIT
    trap 'exit 1' INT TERM
    download SHA256SUMS
    download "$archive"
    expected=$(awk -v name="$archive" '$2 == name { print $1 }' "$work/SHA256SUMS")
    actual=$($checksum <"$work/$archive" | cut -d' ' -f1)
    [ -n "$actual" ] && [ "$actual" = "$expected" ] ||
        fail "$archive doesn't match its checksum in SHA256SUMS; nothing was installed"
    tar -xz --no-same-owner -f "$work/$archive" -C "$work" warren
    version=$("$work/warren" --version) || fail "the binary doesn't run on this machine; nothing was installed"
    mv -f "$work/warren" "$directory/warren"
    echo "Installed $version in $directory. To set up a server from here, run: warren node add USER@HOST"
    [ "$(uname -s)" = Darwin ] || echo "To start or upgrade a node on this machine, run: warren install"
}

main
