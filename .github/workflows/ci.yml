name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: .ci/run

  cluster:
    strategy:
      fail-fast: false
      matrix:
        shard: [node, cluster, traffic, apps]
    uses: ./.github/workflows/privileged.yml
    with:
      make: test-cluster SHARD=${{ matrix.shard }}
