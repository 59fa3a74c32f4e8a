name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

jobs:
  nightly:
    uses: ./.github/workflows/privileged.yml
    with:
      make: nightly
      timeout-minutes: 360
