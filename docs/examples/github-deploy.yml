# Deploys a compose project on every push to main. Save it as .github/workflows/deploy.yml.
# The compose file needs a `name:`, unless the repository has the same name as the app.
#
# `warren token create ci --role deployer --app shop` prints the values of WARREN_ACCESS_TOKEN and
# WARREN_MANAGERS. WARREN_RELEASE_URL is where you keep the files of `make dist`, in the version
# that your cluster runs.
name: deploy
on:
  push:
    branches: [main]
permissions:
  contents: read
# Let a release finish instead of cancelling the job that reports on it.
concurrency: deploy
jobs:
  deploy:
    runs-on: ubuntu-latest
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
      - name: Install Warren
        env:
          WARREN_RELEASE_URL: ${{ vars.WARREN_RELEASE_URL }}
        run: |
          curl --fail --silent --show-error --location --output "$RUNNER_TEMP/install.sh" "$WARREN_RELEASE_URL/install.sh"
          WARREN_INSTALL_DIR="$RUNNER_TEMP/bin" sh "$RUNNER_TEMP/install.sh"
          echo "$RUNNER_TEMP/bin" >>"$GITHUB_PATH"
      - name: Log in
        env:
          WARREN_ACCESS_TOKEN: ${{ secrets.WARREN_ACCESS_TOKEN }}
          WARREN_MANAGERS: ${{ vars.WARREN_MANAGERS }}
        run: echo "$WARREN_MANAGERS" | xargs warren login
      # This builds every service that has `build:`, and sends the image to the cluster. If you push
      # images to a registry instead, give each commit its own tag, as in
      # `image: registry.example/shop:${GITHUB_SHA}`. Warren keeps the running image of a tag that
      # hasn't changed, such as `latest`.
      - name: Deploy
        run: warren deploy --wait-probation --reason "commit $GITHUB_SHA"
