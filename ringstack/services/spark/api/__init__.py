"""The EMR Serverless API. Reference: Amazon EMR Serverless API Reference, 2021-07-13."""
