"""The S3 wire formats: errors, XML documents, headers and body encodings."""
