"""The `ringstack baremetal` commands: the deploy ramdisk and the virtual lab."""
