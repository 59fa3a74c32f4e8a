# Runs a target of the Makefile that needs root.
name: Privileged

on:
  workflow_call:
    inputs:
      make:
        description: The arguments of make
        type: string
        required: true
      timeout-minutes:
        type: number
        default: 90

permissions:
  contents: read

jobs:
  make:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ inputs.timeout-minutes }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: ${{ runner.temp }}/bin/micromamba
          init-shell: none
      # The tests build their images from Debian's packages, and they need root for network
      # namespaces, mounts and Docker engines of their own. Hence a privileged Debian container,
      # with volumes where those engines keep their data, because overlayfs can't be stacked on
      # itself.
      - name: Test
        env:
          ARGUMENTS: ${{ inputs.make }}
        run: >-
          docker run --privileged --init --volume /var/lib/docker --volume /tmp
          --sysctl net.ipv4.ip_unprivileged_port_start=1024
          --env CARGO_INCREMENTAL=0 --env CARGO_PROFILE_DEV_DEBUG=0
          --volume "$RUNNER_TEMP/bin/micromamba:/usr/local/bin/micromamba"
          --volume "$PWD:/warren" --workdir /warren rust:1.100-bookworm
          sh -c "git config --global --add safe.directory /warren && make $ARGUMENTS"
      # Also after a pass, for the logs of flaky tests.
      - uses: actions/upload-artifact@v4
        if: ${{ !cancelled() }}
        with:
          name: logs of ${{ inputs.make }}
          path: target/test-results
