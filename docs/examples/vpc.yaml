AWSTemplateFormatVersion: "2010-09-09"
Description: A network with an external gateway, a security group and a volume.

Parameters:
  Range:
    Type: String
    Default: 10.40.0.0/16

Resources:
  Vpc:
    Type: AWS::EC2::VPC
    Properties:
      CidrBlock: !Ref Range
      Tags:
        - {Key: Name, Value: !Ref AWS::StackName}
  Gateway:
    Type: AWS::EC2::InternetGateway
  Attachment:
    Type: AWS::EC2::VPCGatewayAttachment
    Properties:
      VpcId: !Ref Vpc
      InternetGatewayId: !Ref Gateway
  Subnet:
    Type: AWS::EC2::Subnet
    Properties:
      VpcId: !Ref Vpc
      CidrBlock: !Select [0, !Cidr [!Ref Range, 4, 8]]
  Web:
    Type: AWS::EC2::SecurityGroup
    Properties:
      GroupDescription: web servers
      VpcId: !Ref Vpc
      SecurityGroupIngress:
        - {IpProtocol: tcp, FromPort: 80, ToPort: 80, CidrIp: 0.0.0.0/0}
  Disk:
    Type: AWS::EC2::Volume
    Properties:
      Size: 1

Outputs:
  Subnet:
    Value: !Ref Subnet
    Export:
      Name: !Sub "${AWS::StackName}-subnet"
