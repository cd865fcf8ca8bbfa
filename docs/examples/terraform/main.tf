# A clone of the template of docs/start/first-vm.md, which Terraform leaves alone when the cluster moves it.
# It was checked against the source of bpg/proxmox 0.127.1, and has not been run.
#
# Declare the user as in docs/how-to/add-an-api-user.md, copy a node's /etc/pve/pve-root-ca.pem here, and on Linux run:
#
#   export PROXMOX_VE_API_TOKEN="terraform@pve!ci=$TOKEN_SECRET" SSL_CERT_DIR="$PWD:/etc/ssl/certs"
#   terraform init && terraform apply

terraform {
  required_providers {
    proxmox = {
      source  = "bpg/proxmox"
      version = "~> 0.127.1"
    }
  }
}

provider "proxmox" {
  # The VIP if the nodes' certificates name it, and otherwise any node.
  endpoint = "https://192.168.1.10:8006/"
}

# The template belongs to the node that was the Master when it was made, until somebody moves it.
data "proxmox_virtual_environment_vms" "template" {
  filter {
    name   = "name"
    values = ["debian-13"]
  }
}

resource "proxmox_virtual_environment_vm" "web" {
  name  = "web"
  vm_id = 200

  # Only where the VM is created.
  node_name = "pve1"

  # With this, CIAS makes the VM a resource of HA, so declare none for it.
  on_boot = true

  clone {
    vm_id = 9000
    # This is null while that node is down, which does not matter to a VM that exists.
    node_name = one(data.proxmox_virtual_environment_vms.template.vms[*].node_name)
  }

  initialization {
    # With Ceph, this is "guests".
    datastore_id = "a_mfs"
    interface    = "scsi1"

    ip_config {
      ipv4 {
        address = "192.168.1.200/24"
        gateway = "192.168.1.1"
      }
    }
  }

  lifecycle {
    # The provider reads the VM's present node into node_name, and replaces the VM if that differs from the line above.
    # With `migrate = true` it would move the VM back instead, even to a node in maintenance. Any change in `clone`, such
    # as the template's node, replaces the VM too.
    ignore_changes = [node_name, clone]
  }
}
