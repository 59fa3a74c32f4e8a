name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

jobs:
  # Together, the steps can take longer than the six hours that a job may run.
  nightly:
    strategy:
      fail-fast: false
      matrix:
        step:
          - new-seeds
          - real-timings
          - verdicts
          - slow-tests
          - upgrade
          - platforms
          - tool-tests
          - sim-long
          - sim-failover
          - event-pairs
          - torture
          - fuzz
          - mutants
          - coverage
    uses: ./.github/workflows/privileged.yml
    with:
      make: nightly ONLY=${{ matrix.step }}
      timeout-minutes: 360
