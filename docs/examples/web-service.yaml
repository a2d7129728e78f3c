AWSTemplateFormatVersion: 2010-09-09
Description: Web servers in a private subnet behind a load balancer, and an administration host
Parameters:
  LatestAmiId:
    Type: AWS::SSM::Parameter::Value<AWS::EC2::Image::Id>
    Default: /aws/service/ami-amazon-linux-latest/al2023-ami-kernel-default-x86_64
  InstanceType: {Type: String, Default: t3.nano}
  Team: {Type: String, Default: web}
  CpuThreshold: {Type: Number, Default: 80}
  SignalCommand: {Type: String, Default: /opt/aws/bin/cfn-signal}
  Certificate: {Type: String, Default: "", Description: A key manager secret's URL for HTTPS}
  AdminCertificate: {Type: String, Default: "", Description: A second certificate for SNI}
Conditions:
  HasHttps: !Not [!Equals [!Ref Certificate, ""]]
  HasSni: !And [!Condition HasHttps, !Not [!Equals [!Ref AdminCertificate, ""]]]
Resources:
  Vpc:
    Type: AWS::EC2::VPC
    Properties: {CidrBlock: 10.50.0.0/16}
  Gateway:
    Type: AWS::EC2::InternetGateway
  GatewayAttachment:
    Type: AWS::EC2::VPCGatewayAttachment
    Properties: {VpcId: !Ref Vpc, InternetGatewayId: !Ref Gateway}
  PublicSubnet:
    Type: AWS::EC2::Subnet
    Properties: {VpcId: !Ref Vpc, CidrBlock: 10.50.0.0/24, MapPublicIpOnLaunch: true}
  PrivateSubnet:
    Type: AWS::EC2::Subnet
    Properties: {VpcId: !Ref Vpc, CidrBlock: 10.50.1.0/24}
  PublicRoutes:
    Type: AWS::EC2::RouteTable
    Properties: {VpcId: !Ref Vpc}
  PublicDefaultRoute:
    Type: AWS::EC2::Route
    DependsOn: GatewayAttachment
    Properties:
      RouteTableId: !Ref PublicRoutes
      DestinationCidrBlock: 0.0.0.0/0
      GatewayId: !Ref Gateway
  PublicAssociation:
    Type: AWS::EC2::SubnetRouteTableAssociation
    Properties: {SubnetId: !Ref PublicSubnet, RouteTableId: !Ref PublicRoutes}
  NatAddress:
    Type: AWS::EC2::EIP
    DependsOn: GatewayAttachment
    Properties: {Domain: vpc}
  Nat:
    Type: AWS::EC2::NatGateway
    Properties: {AllocationId: !GetAtt NatAddress.AllocationId, SubnetId: !Ref PublicSubnet}
  PrivateRoutes:
    Type: AWS::EC2::RouteTable
    Properties: {VpcId: !Ref Vpc}
  PrivateDefaultRoute:
    Type: AWS::EC2::Route
    Properties:
      RouteTableId: !Ref PrivateRoutes
      DestinationCidrBlock: 0.0.0.0/0
      NatGatewayId: !Ref Nat
  PrivateAssociation:
    Type: AWS::EC2::SubnetRouteTableAssociation
    Properties: {SubnetId: !Ref PrivateSubnet, RouteTableId: !Ref PrivateRoutes}
  WebAccess:
    Type: AWS::EC2::SecurityGroup
    Properties:
      GroupDescription: HTTP and HTTPS
      VpcId: !Ref Vpc
      SecurityGroupIngress:
        - {IpProtocol: tcp, FromPort: 80, ToPort: 80, CidrIp: 0.0.0.0/0}
        - {IpProtocol: tcp, FromPort: 443, ToPort: 443, CidrIp: 0.0.0.0/0}

  Assets:
    Type: AWS::S3::Bucket
  WebRole:
    Type: AWS::IAM::Role
    Properties:
      AssumeRolePolicyDocument:
        Version: 2012-10-17
        Statement:
          - {Effect: Allow, Principal: {Service: ec2.amazonaws.com}, Action: "sts:AssumeRole"}
      Policies:
        - PolicyName: list-assets
          PolicyDocument:
            Version: 2012-10-17
            Statement:
              - {Effect: Allow, Action: "s3:ListBucket", Resource: !GetAtt Assets.Arn}
  WebProfile:
    Type: AWS::IAM::InstanceProfile
    Properties:
      Roles: [!Ref WebRole]
  AssetsPolicy:
    Type: AWS::S3::BucketPolicy
    Properties:
      Bucket: !Ref Assets
      PolicyDocument:
        Version: 2012-10-17
        Statement:
          - Effect: Allow
            Principal: {AWS: !GetAtt WebRole.Arn}
            Action: s3:GetObject
            Resource: !Sub ${Assets.Arn}/*

  WebLaunch:
    Type: AWS::EC2::LaunchTemplate
    Properties:
      LaunchTemplateData:
        ImageId: !Ref LatestAmiId
        InstanceType: !Ref InstanceType
        IamInstanceProfile: {Arn: !GetAtt WebProfile.Arn}
        SecurityGroupIds: [!Ref WebAccess]
        UserData:
          Fn::Base64: !Sub |
            #!/bin/sh
            mkdir -p /run/www && hostname > /run/www/index.html && busybox httpd -h /run/www
            status=$?
            ${SignalCommand} -e $status --stack ${AWS::StackName} --resource WebServers --role ${WebRole}
  WebServers:
    Type: AWS::AutoScaling::AutoScalingGroup
    DependsOn: [PrivateDefaultRoute, PrivateAssociation]
    CreationPolicy:
      ResourceSignal: {Count: 1, Timeout: PT10M}
    Properties:
      MinSize: 1
      MaxSize: 3
      VPCZoneIdentifier: [!Ref PrivateSubnet]
      TargetGroupARNs: [!Ref WebTargets]
      LaunchTemplate:
        LaunchTemplateId: !Ref WebLaunch
        Version: !GetAtt WebLaunch.LatestVersionNumber
  ScaleOut:
    Type: AWS::AutoScaling::ScalingPolicy
    Properties:
      AutoScalingGroupName: !Ref WebServers
      AdjustmentType: ChangeInCapacity
      ScalingAdjustment: 1
      Cooldown: 300
  HighCpu:
    Type: AWS::CloudWatch::Alarm
    Properties:
      Namespace: AWS/EC2
      MetricName: CPUUtilization
      Dimensions:
        - {Name: AutoScalingGroupName, Value: !Ref WebServers}
      Statistic: Average
      Period: 300
      EvaluationPeriods: 2
      ComparisonOperator: GreaterThanThreshold
      Threshold: !Ref CpuThreshold
      AlarmActions: [!Ref ScaleOut]
  Admin:
    Type: AWS::EC2::Instance
    DependsOn: [PublicDefaultRoute, PublicAssociation]
    CreationPolicy:
      ResourceSignal: {Timeout: PT10M}
    Properties:
      LaunchTemplate:
        LaunchTemplateId: !Ref WebLaunch
        Version: !GetAtt WebLaunch.DefaultVersionNumber
      SubnetId: !Ref PublicSubnet
      Tags:
        - {Key: team, Value: !Ref Team}
      UserData:
        Fn::Base64: !Sub |
          #!/bin/sh
          mkdir -p /run/www/admin && echo admin > /run/www/admin/index.html && busybox httpd -h /run/www
          status=$?
          ${SignalCommand} -e $status --stack ${AWS::StackName} --resource Admin --role ${WebRole}

  Balancer:
    Type: AWS::ElasticLoadBalancingV2::LoadBalancer
    DependsOn: [PublicDefaultRoute, PublicAssociation]
    Properties:
      Scheme: internet-facing
      Subnets: [!Ref PublicSubnet]
      SecurityGroups: [!Ref WebAccess]
  WebTargets:
    Type: AWS::ElasticLoadBalancingV2::TargetGroup
    Properties:
      VpcId: !Ref Vpc
      Protocol: HTTP
      Port: 80
      HealthCheckPath: /
      HealthCheckIntervalSeconds: 5
      HealthCheckTimeoutSeconds: 4
      HealthyThresholdCount: 2
  AdminTargets:
    Type: AWS::ElasticLoadBalancingV2::TargetGroup
    Properties:
      VpcId: !Ref Vpc
      Protocol: HTTP
      Port: 80
      HealthCheckPath: /admin/
      HealthCheckIntervalSeconds: 5
      HealthCheckTimeoutSeconds: 4
      Targets: [{Id: !Ref Admin}]
  Http:
    Type: AWS::ElasticLoadBalancingV2::Listener
    Properties:
      LoadBalancerArn: !Ref Balancer
      Protocol: HTTP
      Port: 80
      DefaultActions:
        - {Type: forward, TargetGroupArn: !Ref WebTargets}
  AdminRule:
    Type: AWS::ElasticLoadBalancingV2::ListenerRule
    Properties:
      ListenerArn: !Ref Http
      Priority: 10
      Conditions:
        - {Field: path-pattern, Values: [/admin/*]}
      Actions:
        - {Type: forward, TargetGroupArn: !Ref AdminTargets}
  Https:
    Type: AWS::ElasticLoadBalancingV2::Listener
    Condition: HasHttps
    Properties:
      LoadBalancerArn: !Ref Balancer
      Protocol: HTTPS
      Port: 443
      Certificates: [{CertificateArn: !Ref Certificate}]
      DefaultActions:
        - {Type: forward, TargetGroupArn: !Ref WebTargets}
  Sni:
    Type: AWS::ElasticLoadBalancingV2::ListenerCertificate
    Condition: HasSni
    Properties:
      ListenerArn: !Ref Https
      Certificates: [{CertificateArn: !Ref AdminCertificate}]
Outputs:
  Url: {Value: !Sub "http://${Balancer.DNSName}/"}
  AdminInstance: {Value: !Ref Admin}
  Bucket: {Value: !Ref Assets}
