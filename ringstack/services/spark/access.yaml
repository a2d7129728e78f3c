# The EMR Serverless API has its access tests in tests/unit/ringstack/services/spark/test_api.py.
rows:
  data-processing:
    - PUT /v1/quotas/<project>: {quota: {applications: 0}}
    - DELETE /v1/quotas/<project>:
