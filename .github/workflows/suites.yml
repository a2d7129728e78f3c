name: Suites

on:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      suites: ${{ steps.table.outputs.suites }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - id: table
        run: |
          python3 -c 'import json, tests.suites.table as table
          print("suites=" + json.dumps(list(table.SUITES)))' >>"$GITHUB_OUTPUT"

  suite:
    needs: list
    name: ${{ matrix.suite }}
    runs-on: ubuntu-24.04
    timeout-minutes: 350
    strategy:
      fail-fast: false
      matrix:
        suite: ${{ fromJSON(needs.list.outputs.suites) }}
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # The upgrade tests export earlier releases.
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      # AGAIN=1 also runs unchanged code, because Debian's packages and the clients change.
      - run: .github/in-debian.sh make "long-$SUITE" AGAIN=1
        env:
          SUITE: ${{ matrix.suite }}
      - uses: actions/upload-artifact@v5
        if: always()
        with:
          name: ${{ matrix.suite }}
          path: |
            tests/results/${{ matrix.suite }}.json
            build/long/*.log
