"""PromQL evaluator compatible with Prometheus 2.42, vectorised over query steps.

The evaluator receives only the series that the caller may see, so a query cannot reach another
project's series.
"""
