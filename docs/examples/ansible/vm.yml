# Creates and starts a VM, or removes it with `-e state=absent`. It uses the token of docs/how-to/add-an-api-user.md.
#
# Save this file beside a copy of a node's /etc/pve/pve-root-ca.pem, enter the VIP, a node and an unused VMID, and export
# TOKEN_SECRET. The playbook needs the collection community.proxmox 1.4 or later, which
# `pip install ansible proxmoxer requests` provides.
#
# Python 3.13 and later refuse a CA without the extension keyUsage, as made by pve-cluster before 9.1.2. For such a
# cluster, use an older Python, or give the nodes certificates of your own.
#
# To test the token alone, put the VIP into VIP. This then prints 200:
#
#   printf 'Authorization: PVEAPIToken=ansible@pve!ci=%s' "$TOKEN_SECRET" |
#       curl -sS --cacert pve-root-ca.pem -H @- -o /dev/null -w '%{http_code}\n' "https://$VIP:8006/api2/json/nodes"
- name: Manage one VM
  hosts: localhost
  gather_facts: false
  vars:
    vip: 192.168.1.10
    node: pve1
    vmid: 200
    state: present
  environment:
    REQUESTS_CA_BUNDLE: "{{ playbook_dir }}/pve-root-ca.pem"

  tasks:
    - name: Use the cluster's API
      module_defaults:
        community.proxmox.proxmox_kvm:
          api_host: "{{ vip }}"
          api_user: ansible@pve
          api_token_id: ci
          api_token_secret: "{{ lookup('env', 'TOKEN_SECRET') }}"
          validate_certs: true
          vmid: "{{ vmid }}"
          timeout: 120
      block:
        - name: Create the VM
          when: state == 'present'
          community.proxmox.proxmox_kvm:
            node: "{{ node }}"
            name: example
            memory: 1024
            onboot: true
            net:
              net0: virtio,bridge=vmbr0
            virtio:
              virtio0: a_mfs:16,format=qcow2

        - name: Start the VM
          when: state == 'present'
          community.proxmox.proxmox_kvm:
            state: started

        # ha-manager stops the VM in the background, and until then the removal fails.
        - name: Stop the VM, and remove it with its disks
          when: state == 'absent'
          community.proxmox.proxmox_kvm:
            state: absent
            force: true
            purge: true
            timeout: 60
          register: removal
          until: removal is succeeded
          retries: 12
          delay: 15
