# A bucket that is replicated to another one.

terraform {
  required_providers {
    aws = { source = "hashicorp/aws" }
  }
}

# The endpoint, the region and the keys come from the environment.
provider "aws" {
  s3_use_path_style       = true
  skip_metadata_api_check = true
}

resource "aws_s3_bucket" "pair" {
  for_each      = toset(["source", "replica"])
  bucket        = "terraformed-${each.key}"
  force_destroy = true
}

resource "aws_s3_bucket_versioning" "pair" {
  for_each = aws_s3_bucket.pair
  bucket   = each.value.id
  versioning_configuration { status = "Enabled" }
}

resource "aws_iam_role" "replication" {
  name = "replication"
  assume_role_policy = jsonencode({
    Version   = "2012-10-17"
    Statement = [{ Effect = "Allow", Action = "sts:AssumeRole", Principal = { Service = "s3.amazonaws.com" } }]
  })
}

resource "aws_s3_bucket_replication_configuration" "source" {
  depends_on = [aws_s3_bucket_versioning.pair]
  bucket     = aws_s3_bucket.pair["source"].id
  role       = aws_iam_role.replication.arn

  rule {
    status = "Enabled"
    filter { prefix = "in/" }
    delete_marker_replication { status = "Enabled" }
    existing_object_replication { status = "Enabled" }
    destination {
      bucket        = aws_s3_bucket.pair["replica"].arn
      storage_class = "STANDARD"
      metrics { status = "Enabled" }
    }
  }

  rule {
    id       = "tagged"
    priority = 2
    status   = "Enabled"
    filter {
      and { tags = { a = "1", b = "2" } }
    }
    delete_marker_replication { status = "Disabled" }
    destination { bucket = aws_s3_bucket.pair["replica"].arn }
  }
}
