"""The Amazon SQS API, in the JSON 1.0 protocol and the query protocol."""
