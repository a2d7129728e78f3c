"""The queue service: one message engine on the ring, with the SQS, SNS and Zaqar APIs."""
