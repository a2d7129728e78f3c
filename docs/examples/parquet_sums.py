"""A PySpark job that writes a table as Parquet, reads it back and prints its sums.

Usage: ringstack spark submit parquet_sums.py s3://BUCKET/PREFIX ROWS
"""

import sys

from pyspark.sql import SparkSession, functions

location, row_count = sys.argv[1], int(sys.argv[2])
spark = SparkSession.builder.getOrCreate()

table = spark.range(row_count, numPartitions=2).selectExpr("id", "id % 2 AS parity")
table.write.mode("overwrite").partitionBy("parity").parquet(location)

groups = spark.read.parquet(location).groupBy("parity")
for parity, rows, total in sorted(groups.agg(functions.count("id"), functions.sum("id")).collect()):
    print(f"parity={parity} rows={rows} sum={total}")

# Python functions run on the executors too.
squares = spark.sparkContext.parallelize(range(1, 11), 2).map(lambda number: number**2)
print(f"squares={squares.sum()}")
spark.stop()
