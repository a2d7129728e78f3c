"""The boot server: iPXE scripts, the ramdisk, its tasks and its downloads."""
