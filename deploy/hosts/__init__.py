"""The program behind `install.sh`.

`survey` asks each host what it has, `plan` decides what may be done there, and `install.yml` does it with Ansible.
`installer` runs these steps, hands over the keys of new replicas, and starts them.
"""
