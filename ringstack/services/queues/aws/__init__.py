"""Authentication, authorization and wire formats that the SQS and SNS APIs share."""
