# A stack is made, changed and removed; test_stack_programs.py writes its template.
- hosts: localhost
  gather_facts: false
  tasks:
    - openstack.cloud.stack: {name: played, template: stack.yaml, tags: "a,b", parameters: {size: "{{ item }}"}}
      loop: [1, 2]
      register: made
    - openstack.cloud.stack_info: {name: played}
      register: found
    - assert:
        that:
          - made.results | map(attribute='stack.status') | list == ['CREATE_COMPLETE', 'UPDATE_COMPLETE']
          - found.stacks | map(attribute='id') | list == [made.results[0].stack.id]
    - openstack.cloud.stack: {name: played, state: absent}
      loop: [first, again]
      register: gone
    - assert:
        that: gone.results | map(attribute='changed') | list == [true, false]
