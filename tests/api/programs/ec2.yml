# A VPC and an instance with a volume and an Elastic IP. `-e remove=true` removes them.
- hosts: localhost
  gather_facts: false
  vars:
    state: "{{ 'absent' if remove | default(false) else 'present' }}"
  tasks:
    - amazon.aws.ec2_vpc_net: {name: ansible, cidr_block: 10.43.0.0/16}
      register: vpc
    - when: state == 'present'
      block:
        - amazon.aws.ec2_vpc_subnet: {vpc_id: "{{ vpc.vpc.id }}", cidr: 10.43.1.0/24}
          register: subnet
        - amazon.aws.ec2_vpc_igw: {vpc_id: "{{ vpc.vpc.id }}"}
          register: gateway
        - amazon.aws.ec2_vpc_route_table:
            vpc_id: "{{ vpc.vpc.id }}"
            tags: {Name: ansible}
            subnets: ["{{ subnet.subnet.id }}"]
            routes: [{dest: 0.0.0.0/0, gateway_id: "{{ gateway.gateway_id }}"}]
        - amazon.aws.ec2_security_group:
            name: ansible
            description: SSH
            vpc_id: "{{ vpc.vpc.id }}"
            rules: [{proto: tcp, ports: [22], cidr_ip: 0.0.0.0/0}]
        - amazon.aws.ec2_key: {name: ansible, key_material: "{{ lookup('file', 'key.pub') }}"}
        - amazon.aws.ec2_ami_info: {filters: {name: guest}}
          register: images
        - amazon.aws.ec2_instance:
            name: ansible
            state: running
            image_id: "{{ images.images[0].image_id }}"
            instance_type: tiny
            key_name: ansible
            security_group: ansible
            vpc_subnet_id: "{{ subnet.subnet.id }}"
          register: launched
        - amazon.aws.ec2_vol:
            name: ansible
            instance: "{{ launched.instance_ids[0] }}"
            volume_size: 1
            volume_type: gp3
            device_name: /dev/sdf
            delete_on_termination: true
        - amazon.aws.ec2_eip: {device_id: "{{ launched.instance_ids[0] }}", in_vpc: true}
          register: address
        - ansible.builtin.copy: {dest: address, content: "{{ address.public_ip }}"}
    - when: state == 'absent'
      block:
        - amazon.aws.ec2_instance: {filters: {"tag:Name": ansible}, state: absent}
        - amazon.aws.ec2_eip: {public_ip: "{{ lookup('file', 'address') }}", in_vpc: true, state: absent}
        - amazon.aws.ec2_key: {name: ansible, state: absent}
        - amazon.aws.ec2_security_group: {name: ansible, vpc_id: "{{ vpc.vpc.id }}", state: absent}
        - amazon.aws.ec2_vpc_route_table: {vpc_id: "{{ vpc.vpc.id }}", tags: {Name: ansible}, state: absent}
        - amazon.aws.ec2_vpc_subnet: {vpc_id: "{{ vpc.vpc.id }}", cidr: 10.43.1.0/24, state: absent}
        - amazon.aws.ec2_vpc_igw: {vpc_id: "{{ vpc.vpc.id }}", state: absent}
        - amazon.aws.ec2_vpc_net: {vpc_id: "{{ vpc.vpc.id }}", state: absent}
