name: Ringstack test cloud
description: Start a temporary cloud with S3 and OpenStack APIs, and export its credentials.
inputs:
  region:
    description: The name of the region.
    default: us-east-1
  python:
    description: The command of Python 3.11 or newer.
    default: python3
runs:
  using: composite
  steps:
    - shell: bash
      run: '"$GITHUB_ACTION_PATH/start.sh"'
      env:
        INPUT_REGION: ${{ inputs.region }}
        INPUT_PYTHON: ${{ inputs.python }}
