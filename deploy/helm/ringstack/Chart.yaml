apiVersion: v2
name: ringstack
description: S3 and Swift object storage with a web console, on one node.
type: application
version: 0.1.0
appVersion: "0.1.0"
