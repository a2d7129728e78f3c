# Uploads to a bucket are announced on a topic, which feeds a work queue with a dead-letter queue.
AWSTemplateFormatVersion: "2010-09-09"
Parameters:
  BucketName: {Type: String, Default: uploads}
  Prefix: {Type: String, Default: incoming/}
  VisibilityTimeout: {Type: Number, Default: 60}
Resources:
  DeadLetters:
    Type: AWS::SQS::Queue
    Properties: {MessageRetentionPeriod: 1209600}
  Work:
    Type: AWS::SQS::Queue
    Properties:
      VisibilityTimeout: !Ref VisibilityTimeout
      RedrivePolicy: {deadLetterTargetArn: !GetAtt DeadLetters.Arn, maxReceiveCount: 5}
      Tags: [{Key: purpose, Value: uploads}]
  WorkPolicy:
    Type: AWS::SQS::QueuePolicy
    Properties:
      Queues: [!Ref Work]
      PolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Effect: Allow
            Principal: {Service: sns.amazonaws.com}
            Action: sqs:SendMessage
            Resource: !GetAtt Work.Arn
            Condition: {ArnEquals: {"aws:SourceArn": !Ref Uploads}}
  Uploads:
    Type: AWS::SNS::Topic
    Properties: {DisplayName: Uploads}
  UploadsPolicy:
    Type: AWS::SNS::TopicPolicy
    Properties:
      Topics: [!Ref Uploads]
      PolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Effect: Allow
            Principal: {Service: s3.amazonaws.com}
            Action: sns:Publish
            Resource: !Ref Uploads
            Condition: {StringEquals: {"aws:SourceAccount": !Ref "AWS::AccountId"}}
  WorkSubscription:
    Type: AWS::SNS::Subscription
    Properties:
      TopicArn: !Ref Uploads
      Protocol: sqs
      Endpoint: !GetAtt Work.Arn
      RawMessageDelivery: true
  Bucket:
    Type: AWS::S3::Bucket
    DependsOn: [UploadsPolicy, WorkPolicy, WorkSubscription]
    Properties:
      BucketName: !Ref BucketName
      NotificationConfiguration:
        TopicConfigurations:
          - Event: s3:ObjectCreated:*
            Topic: !Ref Uploads
            Filter: {S3Key: {Rules: [{Name: prefix, Value: !Ref Prefix}]}}
        QueueConfigurations:
          - Event: s3:ObjectRemoved:*
            Queue: !Sub arn:aws:sqs:${AWS::Region}:${AWS::AccountId}:${Work.QueueName}
Outputs:
  QueueUrl: {Value: !Ref Work}
  TopicArn: {Value: !Ref Uploads}
  SubscriptionArn: {Value: !Ref WorkSubscription}
