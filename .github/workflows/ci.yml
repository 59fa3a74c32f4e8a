name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: ${{ runner.temp }}/bin/micromamba
          init-shell: none
      # The tests build their images from Debian's packages, and they need root for network namespaces, mounts and
      # Docker engines of their own. Hence a privileged Debian container, with volumes where those engines keep their
      # data, because overlayfs can't be stacked on itself.
      - name: Test
        run: >-
          docker run --privileged --init --volume /var/lib/docker --volume /tmp
          --sysctl net.ipv4.ip_unprivileged_port_start=1024
          --volume "$RUNNER_TEMP/bin/micromamba:/usr/local/bin/micromamba"
          --volume "$PWD:/warren" --workdir /warren rust:1.95-bookworm .ci/run
