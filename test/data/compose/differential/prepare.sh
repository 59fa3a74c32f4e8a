#!/bin/sh
# Sets up a copy of this directory, and the engine in DOCKER_HOST.
set -eu

# Both tools build with BuildKit.
mkdir -p client/cli-plugins
ln -s "$(command -v docker-current)" client/docker
ln -s "$(command -v docker-buildx)" client/cli-plugins/
ssh-keygen -q -t ed25519 -N '' -f key

# Docker makes its own directory a shared mount, whatever the machine's are.
shared=$(docker info --format '{{.DockerRootDir}}')/shared
mkdir -p "$shared"

cat >.env <<END
PRIVATE=secret
SHARED=$shared
PLATFORM=$(docker version --format '{{.Server.Os}}/{{.Server.Arch}}')
END
