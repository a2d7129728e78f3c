"""The data processing service, which implements the EMR Serverless API with Apache Spark."""
